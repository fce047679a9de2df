package command_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node/nodetest"
)

func TestDeletePrefixReadsNoValues(t *testing.T) {
	c := nodetest.Start(t, nil)
	db := connect(t, c.URL)
	target, _ := url.Parse(c.URL)
	cluster := httputil.NewSingleHostReverseProxy(target)

	// Long keys end a batch in the middle of a page, so that some are listed but not yet deleted.
	const keys = 10_100
	padding := strings.Repeat("x", 200)
	for i := 0; i < keys; i += 100 {
		var puts []client.Op
		for j := range 100 {
			puts = append(puts, client.Put(fmt.Sprint("k/", i+j, padding), "value", 0))
		}
		if _, err := db.Do(t.Context(), puts...); err != nil {
			t.Fatal(err)
		}
	}

	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if query := r.URL.Query(); query.Has("prefix") && !query.Has("keys_only") {
			t.Errorf("the command requested %s, which returns values", r.URL)
		}
		cluster.ServeHTTP(w, r)
	}))
	defer proxy.Close()

	start(t, proxy.URL, "kv", "delete", "--prefix", "k/").wantExit(0, fmt.Sprintf("deleted %d keys\n", keys))
	start(t, c.URL, "kv", "list", "--count").wantExit(0, "0\n")
}
