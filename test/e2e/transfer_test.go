package e2e

import (
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/load"
	"github.com/dengine/dengine/test/harness"
)

// A leader without a majority exits on SIGTERM, and responds to the write in flight.
func TestStopWithoutMajority(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{NoLB: true, NodeArgs: []string{"--heartbeat-timeout", "3s"}}) // so that it still leads when it is stopped
	c.Put("a", "v")
	leader, followers := c.Leader(), c.Followers()
	for _, p := range followers {
		pause(t, p)
	}
	wrote := make(chan harness.Answer, 1)
	go func() {
		a, err := c.Try(http.MethodPut, "http://"+leader.HTTP+"/kv/b", "v")
		if err != nil {
			t.Errorf("the write in flight: got %v, want a response", err)
		}
		wrote <- a
	}()
	awaitStatus(c, leader, "to have the write in its log", func(s nodeStatus) bool { return s.Log.Last > s.Commit })
	for _, p := range followers {
		p.Kill()
	}
	if code := leader.Stop(); code != 0 {
		t.Errorf("stop without a majority: got exit code %d, want 0", code)
	}
	if a := <-wrote; a.Status != http.StatusGatewayTimeout || a.Header.Get("Dengine-Outcome") != "unknown" {
		t.Errorf("the write in flight: got %+v, want 504 with outcome unknown", a)
	}
}

// A leader that is stopped commits the entries in its log before it transfers leadership. After a transfer, their outcome
// would be unknown. Only the next leader has these entries so far: the disks of the other followers are slow.
func TestTransferDecidesWhatIsInFlight(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Nodes: 5, NoLB: true, Faults: true, NodeArgs: patient})
	leader := c.Leader()
	for _, p := range c.Followers()[1:] {
		p.Fault("slow 50ms")
	}
	w := startClients(c, leader.HTTP, load.Profile{Writers: writers}) // without pauses, so that writes are in flight
	w.progress(100)
	if code := leader.Stop(); code != 0 {
		t.Errorf("stop of the leader: got exit code %d, want 0", code)
	}
	w.End()
	rejected := 0
	for reason, n := range w.Total().Reasons {
		if strings.Contains(reason, "shutting_down") {
			rejected += n
		}
		if strings.HasPrefix(reason, "write: 5") && !notApplied.MatchString(reason) {
			t.Errorf("a client got: %s, want only errors with outcome not-applied", reason)
		}
	}
	if rejected == 0 {
		t.Error("no write was rejected while the leader was stopping")
	}
	w.checkWrites()
}
