package command_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node/nodetest"
)

func TestDeletePrefixReadsValuesOnlyIfNodeRequiresIt(t *testing.T) {
	c := nodetest.Start(t, nil)
	db := connect(t, c.URL)
	target, _ := url.Parse(c.URL)
	cluster := httputil.NewSingleHostReverseProxy(target)

	// Long keys end a batch in the middle of a page, so that some are listed but not yet deleted.
	const keys = 10_100
	padding := strings.Repeat("x", 200)

	for name, rejectedPage := range map[string]int32{"new nodes": 0, "old nodes": 1, "old node at the third page": 3} {
		t.Run(name, func(t *testing.T) {
			for i := 0; i < keys; i += 100 {
				var puts []client.Op
				for j := range 100 {
					puts = append(puts, client.Put(fmt.Sprint("k/", i+j, padding), "value", 0))
				}
				if _, err := db.Do(t.Context(), puts...); err != nil {
					t.Fatal(err)
				}
			}

			var pages, listsWithValues atomic.Int32
			proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				query := r.URL.Query()
				if query.Has("prefix") && !query.Has("keys_only") {
					listsWithValues.Add(1)
				}
				if r.Method == http.MethodGet && pages.Add(1) == rejectedPage {
					http.Error(w, `{"error":"bad_request"}`, http.StatusBadRequest)
					return
				}
				cluster.ServeHTTP(w, r)
			}))
			defer proxy.Close()

			start(t, proxy.URL, "kv", "delete", "--prefix", "k/").wantExit(0, fmt.Sprintf("deleted %d keys\n", keys))
			start(t, c.URL, "kv", "list", "--count").wantExit(0, "0\n")
			if got, want := listsWithValues.Load(), min(rejectedPage, 1); got != want {
				t.Errorf("the command started %d lists with values, want %d", got, want)
			}
		})
	}
}
