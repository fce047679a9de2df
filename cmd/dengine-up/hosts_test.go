package main_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// With --public, other containers can reach the cluster by its service name, but arbitrary domains
// are still rejected.
func TestPublicClusterRejectsUnknownHostHeader(t *testing.T) {
	t.Parallel()
	up := harness.Up(t, "--public", "--allowed-hosts", "Store,kv.test.svc")

	for host, want := range map[string]int{
		"dengine:8080":       http.StatusOK,
		"store:8080":         http.StatusOK,
		"kv.test.svc.":       http.StatusOK,
		"dengine.example:80": http.StatusForbidden,
	} {
		req, err := http.NewRequest(http.MethodPut, fmt.Sprintf("http://127.0.0.1:%d/kv/a", 8080+up.Offset), strings.NewReader("b"))
		if err != nil {
			t.Fatal(err)
		}
		req.Host = host

		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != want {
			t.Errorf("request with Host header %s: status = %d, want %d", host, resp.StatusCode, want)
		}
	}
}
