package node_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"testing"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/node/nodetest"
)

// The node must end the stream by itself, because not every balancer does.
func TestWatchInRouteFailsOnNodeThatIsCutOff(t *testing.T) {
	t.Parallel()
	ended := make(chan error, 1)
	c := nodetest.Start(t, func(n *node.Node) {
		n.Handle("GET /stream", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "text/plain") // the balancer leaves this kind open
			ended <- n.Watch(r.Context(), func(tx *node.Tx) error {
				tx.Get("a")
				return http.NewResponseController(w).Flush()
			})
		}))
	})

	resp, err := http.Get(c.URL + "/stream")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	heal := c.CutOff(resp.Header.Get("Dengine-Node"))
	if _, err := io.ReadAll(resp.Body); err != nil {
		t.Errorf("read the stream: %v", err)
	}
	if err := <-ended; !errors.Is(err, node.ErrNotApplied) {
		t.Errorf("Watch returned %v, want ErrNotApplied", err)
	}
	heal()
}

func TestStoppingIsCancelledWhileNodeStillServes(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, nil).Nodes[0]
	if err := n.Stopping().Err(); err != nil {
		t.Fatalf("Stopping().Err() = %v on a running node", err)
	}

	n.Go(func(context.Context) error {
		<-n.Stopping().Done()
		if err := n.Context().Err(); err != nil {
			t.Errorf("Context().Err() = %v when the shutdown began, want nil", err)
		}
		return nil
	})
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	if n.Stopping().Err() == nil {
		t.Error("Stopping() is not cancelled after Close")
	}
}
