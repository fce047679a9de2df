package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/test/harness"
)

const lacksTokens = "does not check tokens"

// opsToken returns a line for the tokens file that allows everything, and the header that goes with it.
func opsToken(t *testing.T) (line, header string) {
	t.Helper()
	line, secret, err := access.New("ops", "read:", "write:", "route:/", "admin")
	if err != nil {
		t.Fatal(err)
	}
	return line + "\n", "Authorization: Bearer " + secret
}

func saveTokens(t *testing.T, file, text string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// waitForBody waits until the response to a GET contains want.
func waitForBody(c *harness.Cluster, url, want string) {
	c.T.Helper()
	harness.Eventually(c.T, fmt.Sprintf("%q at %s", want, url), func() error {
		resp, err := c.Try(http.MethodGet, url, "")
		if err == nil && !strings.Contains(resp.Body, want) {
			return errors.New(resp.Body)
		}
		return err
	})
}

// A node without tokens receives requests only if the balancer's file opens all that the node serves.
func TestBalancerWithTokensAvoidsNodeWithout(t *testing.T) {
	t.Parallel()
	ops, token := opsToken(t)
	kvClosed := []string{"--kv-api=false"}

	for _, tt := range []struct {
		name, anonymous string
		isService       bool
		nodeArgs        []string
		wantServed      bool
	}{
		{name: "no anonymous access"},
		{name: "read access", anonymous: "- - read: session"},
		{name: "expired access", anonymous: "- - read: write: 2020-01-01"},
		{name: "full access", anonymous: "- - read: write:", wantServed: true},
		{name: "private routes", anonymous: "- - read: write: route:/echo", isService: true},
		{name: "public routes and open keys", anonymous: "- - route:/", isService: true},
		{name: "public routes", anonymous: "- - route:/", isService: true, nodeArgs: kvClosed, wantServed: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			file := filepath.Join(t.TempDir(), "tokens")
			saveTokens(t, file, ops+tt.anonymous)
			c := harness.Prepare(t, harness.Options{Nodes: 1, Bank: tt.isService, NodeArgs: tt.nodeArgs})
			c.Nodes[0].Start()
			c.WaitReady()
			c.LB.StartWith("--tokens", file)
			harness.WaitForPort(t, "the balancer", c.LB.HTTP)

			url := "http://" + c.LB.HTTP + "/kv/a"
			if tt.isService {
				url = "http://" + c.LB.HTTP + "/tx/a"
			}
			if tt.wantServed {
				if resp := c.Do(http.MethodPut, url, "1"); resp.Status != http.StatusOK {
					t.Errorf("write: got %d %s, want 200", resp.Status, resp.Body)
				}
				return
			}

			for _, method := range []string{http.MethodPut, http.MethodGet} {
				if resp := c.Do(method, url, "", token); !strings.Contains(resp.Body, lacksTokens) {
					t.Fatalf("%s: got %d %s, want an error that says %q", method, resp.Status, resp.Body, lacksTokens)
				}
			}
			if items := c.Items(c.Nodes[0], ""); len(items) > 0 {
				t.Errorf("the node has the keys %v, want none", items)
			}
			waitForBody(c, "http://"+c.LB.Health+"/readyz", lacksTokens)
			harness.Until(t, "the reason in the log", func() bool { return strings.Contains(c.LB.Log(), lacksTokens) })
		})
	}
}

// When the anonymous line is deleted, the balancer may load the file before the nodes do. They must stay
// in rotation then, but not if one of them restarts without any tokens.
func TestBalancerTellsAnonymousLineFromMissingTokens(t *testing.T) {
	t.Parallel()
	ops, token := opsToken(t)
	nodeFile, lbFile := filepath.Join(t.TempDir(), "tokens"), filepath.Join(t.TempDir(), "tokens")
	saveTokens(t, nodeFile, ops+"- - read: write: admin\n")
	saveTokens(t, lbFile, ops+"- - read: write: admin\n")
	c := harness.Start(t, harness.Options{
		NodeArgs: slices.Concat(stableLeaderArgs, []string{"--tokens", nodeFile}),
		LBArgs:   []string{"--tokens", lbFile},
	})

	url := "http://" + c.LB.HTTP + "/kv/a"
	served := make(map[string]bool)
	writeAndRead := func() {
		for _, method := range []string{http.MethodPut, http.MethodGet} {
			resp := c.Do(method, url, "", token)
			if resp.Status != http.StatusOK {
				t.Fatalf("%s: got %d %s, want 200", method, resp.Status, resp.Body)
			}
			served[resp.Header.Get("Dengine-Node")] = true
		}
	}

	saveTokens(t, lbFile, ops)
	harness.Until(t, "the balancer to load the file", func() bool {
		writeAndRead()
		return c.Do(http.MethodDelete, "http://"+c.LB.Health+"/drain", "").Status == http.StatusUnauthorized
	})

	follower := c.Followers()[0]
	follower.Stop()
	follower.StartWith("--tokens=", "--no-tokens")
	waitForBody(c, "http://"+c.LB.Health+"/status", lacksTokens)

	clear(served)
	for range 10 {
		writeAndRead()
	}
	if served[follower.Name] {
		t.Errorf("%s served a request although it has no tokens", follower.Name)
	}
	if len(served) != 2 {
		t.Errorf("requests were served by %v, want both of the other nodes", served)
	}
}
