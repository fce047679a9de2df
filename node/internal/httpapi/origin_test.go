package httpapi_test

import (
	"bufio"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
)

func TestMultiplexedWriteChecksAndReportsOrigin(t *testing.T) {
	t.Parallel()
	node := clustertest.StartSingleWithClient(t)
	origin := node.Node.Group.Report().Origin()

	for required, status := range map[string]string{"*": "200", origin: "200", "another": "400"} {
		upgrade := "GET " + protocol.PathMux + " HTTP/1.1\r\nHost: localhost\r\nUpgrade: " + protocol.Mux + "\r\n\r\n"
		write := "PUT /kv/a HTTP/1.1\r\nHost: localhost\r\nIf-Dengine-Origin: " + required + "\r\nContent-Length: 1\r\n\r\nx"
		c := clustertest.Dial(t, node.Addr())
		_, _ = c.Write(protocol.AppendFrame([]byte(upgrade), 0, []byte(write)))

		// Read up to the end of the write's JSON body.
		var got string
		for r := bufio.NewReader(c); !strings.HasSuffix(got, "}\n"); {
			line, err := r.ReadString('\n')
			if err != nil {
				t.Fatalf("after %q: %v", got, err)
			}
			got += line
		}

		for _, want := range []string{"HTTP/1.1 " + status, "Dengine-Origin: " + origin} {
			if !strings.Contains(got, want) {
				t.Errorf("If-Dengine-Origin: %s: responses = %q, want %q", required, got, want)
			}
		}
	}
}

// A node that returns after its cluster was replaced must not keep new clients from the other addresses.
func TestUnavailableNodeReportsOriginOnlyIfItHasServed(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 2, func(cfg *engine.Config) { cfg.ReadTimeout = 100 * time.Millisecond })
	c.Put(0, "a", "1")
	wantOrigin := func(want string) {
		t.Helper()
		resp := c.Do("GET", c.API(0, "/kv/a"), "", "If-Dengine-Origin: *")
		if got := resp.Header.Get(protocol.HeaderOrigin); resp.Status != http.StatusServiceUnavailable || got != want {
			t.Errorf("got status %d and origin %q, want 503 and %q", resp.Status, got, want)
		}
	}

	c.Stop(1)
	wantOrigin(c.Nodes[0].Group.Origin())

	c.Stop(0)
	c.Start(0)
	wantOrigin("")
}
