package node_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/test/harness"
)

func TestServiceThatHasLostItsTokensServesNothing(t *testing.T) {
	t.Parallel()
	ports := harness.FreePorts(t, 3)
	self := node.Member{ID: "n1", Raft: ports[0], HTTP: ports[1], Health: ports[2]}
	cfg := node.Config{ID: self.ID, DataDir: t.TempDir(), InitialCluster: []node.Member{self}}
	cfg.Tokens, _ = clustertest.TokensFile(t, "ops route:/")

	n, err := node.Open(cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	harness.Until(t, "the cluster to require tokens", func() bool {
		return strings.Contains(send(t, "GET", "http://"+self.Health+"/status").Body, `"requires_tokens": true`)
	})
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}

	cfg.Tokens = ""
	n, err = node.Open(cfg, func(n *node.Node) {
		n.Handle("/plain", http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the plain handler ran") }))
		n.HandleTx("/tx", func(*node.Tx, http.ResponseWriter, *http.Request) { t.Error("the transactional handler ran") })
		n.WhileLeading(func(context.Context) error {
			t.Error("the leader's task ran")
			return nil
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()

	ran := func(*node.Tx) error { return errors.New("the function ran") }
	for _, tt := range []struct {
		name string
		err  error
	}{
		{"Update", n.Update(t.Context(), ran)},
		{"View", n.View(t.Context(), ran)},
		{"ViewLocal", n.ViewLocal(ran)},
		{"Watch", n.Watch(t.Context(), ran)},
	} {
		if !strings.Contains(fmt.Sprint(tt.err), healthcheck.ReasonLacksTokens) {
			t.Errorf("%s: error = %v, want %q", tt.name, tt.err, healthcheck.ReasonLacksTokens)
		}
	}

	for _, request := range []string{"GET /plain", "POST /plain", "GET /tx", "POST /tx"} {
		method, path, _ := strings.Cut(request, " ")
		if resp := send(t, method, "http://"+self.HTTP+path); !strings.Contains(resp.Body, healthcheck.ReasonLacksTokens) {
			t.Errorf("%s = %d %s, want %q", request, resp.Status, resp.Body, healthcheck.ReasonLacksTokens)
		}
	}
}
