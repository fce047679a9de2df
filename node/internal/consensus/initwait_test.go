package consensus_test

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// A staleDNS is a network on which one address cannot be resolved until caughtUp is set.
type staleDNS struct {
	peer.TCP
	denied   string
	caughtUp *atomic.Bool
}

func (n staleDNS) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if addr == n.denied && !n.caughtUp.Load() {
		return nil, errors.New("no such host")
	}
	return n.TCP.Dial(ctx, addr)
}

// In Kubernetes, the other pods may be unable to find the first for half a minute after it has found them.
func TestInitOutlastsWriteTimeoutWhileOthersCannotFindFirstNode(t *testing.T) {
	t.Parallel()
	const writeTimeout = time.Second
	var caughtUp atomic.Bool
	c := clustertest.New(t, 3, clustertest.Timeouts300ms, func(cfg *engine.Config) {
		cfg.InitialClusterState = ""
		cfg.WriteTimeout = writeTimeout
		cfg.Network = staleDNS{denied: cfg.InitialCluster[0].Raft, caughtUp: &caughtUp}
	})
	for i := range c.Configs {
		c.Start(i)
	}

	result := make(chan error, 1)
	go func() {
		result <- admin.NewClient(c.Configs[0].DataDir, nil).Do(t.Context(), http.MethodPost, admin.PathInit, nil)
	}()
	clustertest.Never(t, 3*writeTimeout, "init returned before the nodes could join", func() bool { return len(result) > 0 })
	caughtUp.Store(true)

	failOn(t, harness.Receive(t, "init to return", result))
}
