package routes_test

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/httpapi"
	"github.com/dengine/dengine/node/internal/server"
	"github.com/dengine/dengine/node/internal/txn"
)

// The test stands in for a node that neither stores digests nor shares keys, by giving the engine the
// same fingerprint.
func TestRetryIsReplayedAcrossVersions(t *testing.T) {
	t.Parallel()
	cfg, ports := engine.DefaultConfig(), server.DefaultConfig()
	cfg.Name, cfg.DataDir, cfg.RaftListen = "n1", t.TempDir(), "127.0.0.1:0"
	cfg.InitialCluster = []consensus.Member{{Name: "n1", Raft: "n1.test:9081"}}
	ports.Listen, ports.HealthListen = "127.0.0.1:0", ""
	ports.Setup = func(s *server.Server) {
		s.Routes.HandleTx("POST /a", func(_ *txn.Tx, w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "new") }, nil)
	}
	s, err := server.Open(cfg, ports, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := s.Node.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}

	postToNew := func(key string) string {
		return clustertest.NewClient(t, s).Do("POST", "/a", "body", "Idempotency-Key: "+key, "X-Api-Key: ada").Body
	}
	postToOld := func(key string) httpapi.StoredResponse {
		id := engine.DedupID{Key: []byte(key)}
		result, err := s.Node.Update(t.Context(), id, []byte("POST /a\n[]\nbody"), func(tx *txn.Tx) error {
			tx.Response = []byte("200\r\nold")
			return nil
		})
		if err != nil {
			t.Fatalf("write with key %s: %v", key, err)
		}
		return httpapi.StoredResponse(result.Response)
	}

	postToOld("1")
	if got := postToNew("1"); got != "old" {
		t.Errorf("retry at the new version = %q, want %q", got, "old")
	}

	postToNew("2")
	got := postToOld("2").Split(func(name, _ string) {
		if name != "Content-Type" && !strings.HasPrefix(name, "Dengine-") {
			t.Errorf("the old version would send the header %s, which the handler did not set", name)
		}
	})
	if got != "new" {
		t.Errorf("retry at the old version = %q, want %q", got, "new")
	}
}
