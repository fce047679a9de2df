package browser

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// A gapMeter measures the time without a leader by polling the nodes' health ports, which leaves the cluster
// idle. It is only as precise as its slowest poll.
type gapMeter struct {
	mu          sync.Mutex
	lastOld     time.Time // when the old leader last answered
	firstNew    time.Time // when another node first answered as the leader
	slowestPoll time.Duration
}

func startGapMeter(t *testing.T, up *harness.Launcher, leader string) *gapMeter {
	t.Helper()
	m := new(gapMeter)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	for i := 1; i <= 3; i++ {
		url := fmt.Sprintf("http://127.0.0.1:%d/primary", 10000+i+up.Offset)
		wg.Go(func() { m.poll(t.Context(), url, leader == fmt.Sprint("n", i)) })
	}
	return m
}

func (m *gapMeter) poll(ctx context.Context, url string, isOldLeader bool) {
	client := &http.Client{Transport: new(http.Transport)}
	defer client.CloseIdleConnections()
	req, _ := http.NewRequestWithContext(ctx, http.MethodHead, url, nil) // the URL is valid

	previous := time.Now()
	for range time.Tick(5 * time.Millisecond) {
		resp, err := client.Do(req)
		if err != nil {
			return
		}
		_ = resp.Body.Close()

		now := time.Now()
		m.mu.Lock()
		if m.firstNew.IsZero() {
			m.slowestPoll = max(m.slowestPoll, now.Sub(previous))
			if isOldLeader {
				m.lastOld = now
			} else if resp.StatusCode == http.StatusOK {
				m.firstNew = now
			}
		}
		m.mu.Unlock()
		previous = now
	}
}

// result returns the gap and its margin of error.
func (m *gapMeter) result() (gap, margin time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.firstNew.Sub(m.lastOld), 2*m.slowestPoll + 50*time.Millisecond
}

// shownGap returns the bounds of the time without a leader on the failover card.
func (b *browser) shownGap() (low, high time.Duration) {
	b.t.Helper()
	b.waitForText("#failover-text", "There was no leader for")
	_, text, _ := strings.Cut(b.text("#failover-text"), "There was no leader for")

	var bounds []time.Duration
	for _, match := range regexp.MustCompile(`([\d.]+) (m?s)`).FindAllStringSubmatch(text, -1) {
		d, err := time.ParseDuration(match[1] + match[2])
		if err != nil {
			b.t.Fatal(err)
		}
		bounds = append(bounds, d)
	}
	return bounds[0], bounds[len(bounds)-1]
}

// Nothing tells the balancer that an idle leader is frozen until another one has been elected.
func TestPageShowsRealGapAndCauseWhenIdleLeaderFreezes(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name    string
		freeze  func(t *testing.T, up *harness.Launcher, leader string)
		isRange bool
		cause   string
	}{
		{"by dengine-up", func(t *testing.T, up *harness.Launcher, leader string) { run(t, up, "pause", leader) }, false, "is paused"},
		{"by a signal", suspend, true, "stopped responding"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			b, up := openCluster(t)
			leader := b.waitForNewLeader("none")
			meter := startGapMeter(t, up, leader)

			tt.freeze(t, up, leader)
			low, high := b.shownGap()
			gap, margin := meter.result()
			t.Logf("measured %v ± %v; the page says %v to %v", gap, margin, low, high)
			if gap < low-margin || gap > high+margin {
				t.Errorf("the page shows %v to %v without a leader, but it was %v ± %v", low, high, gap, margin)
			}
			if isRange := low != high; isRange && !tt.isRange {
				t.Errorf("the page shows a range, %v to %v, although dengine-up knows when it paused the leader", low, high)
			}

			// The newest event comes first.
			b.waitForText("#events", `took over from `+leader+`[^]*`+leader+" "+tt.cause)
			b.wantNoText("body", "context deadline|i/o timeout")
			b.screenshot("frozen " + tt.name)
		})
	}
}

// suspend freezes a node without dengine-up's knowledge, until the test ends.
func suspend(t *testing.T, up *harness.Launcher, name string) {
	t.Helper()
	out, _, _ := up.Run("status", "--json")
	var status struct {
		Nodes []struct {
			Name string
			PID  int
		}
	}
	if err := json.Unmarshal([]byte(out), &status); err != nil {
		t.Fatal(err)
	}

	for _, n := range status.Nodes {
		if n.Name != name {
			continue
		}
		if err := syscall.Kill(n.PID, syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = syscall.Kill(n.PID, syscall.SIGCONT) })
	}
}
