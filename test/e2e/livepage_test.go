package e2e

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// These tests check what the balancer tells its live page under dengine-up. test/browser checks how
// the page draws it.

// A pageState is a message on the live page's event stream.
type pageState struct {
	At     int64
	Leader string
	Nodes  []struct {
		Name         string
		Leads        bool
		Applied, Lag uint64
	}
	Failover struct {
		Node  string
		Start int64
		Gap   float64
	}
	Events []struct{ Kind, Node, Fault string }
}

// A pageViewer follows the live page's event stream.
type pageViewer struct {
	t *testing.T

	mu     sync.Mutex
	state  pageState
	events []string // such as "n1 silent paused"
}

// viewPage opens the event stream, and returns once it shows a leader.
func viewPage(t *testing.T, up *harness.Launcher) (v *pageViewer, leader string) {
	t.Helper()
	resp, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d/events", 8088+up.Offset))
	if err != nil {
		t.Fatal(err)
	}

	v = &pageViewer{t: t}
	var wg sync.WaitGroup
	wg.Go(func() { v.read(resp.Body) })
	t.Cleanup(func() {
		resp.Body.Close()
		wg.Wait()
	})
	return v, v.waitFor("a leader", func(s pageState) bool { return s.Leader != "" }).Leader
}

func (v *pageViewer) read(stream io.Reader) {
	lines := bufio.NewScanner(stream)
	for isHistory := false; lines.Scan(); isHistory = lines.Text() == "event: history" {
		data, ok := strings.CutPrefix(lines.Text(), "data: ")
		if !ok || isHistory {
			continue
		}
		var state pageState
		if json.Unmarshal([]byte(data), &state) != nil { // the stream was cut off
			return
		}

		v.mu.Lock()
		v.state = state
		for _, e := range state.Events {
			if e.Kind != "stalled" { // a busy machine can stall the balancer
				v.events = append(v.events, strings.TrimSpace(e.Node+" "+e.Kind+" "+e.Fault))
			}
		}
		v.mu.Unlock()
	}
}

// waitFor returns the first state that it sees for which ok returns true. ok may use v.events.
func (v *pageViewer) waitFor(what string, ok func(pageState) bool) (state pageState) {
	v.t.Helper()
	harness.Eventually(v.t, what, func() error {
		v.mu.Lock()
		defer v.mu.Unlock()
		if state = v.state; !ok(state) {
			return fmt.Errorf("the page shows %+v after the events %q", state, v.events)
		}
		return nil
	})
	return state
}

// eventsUntil waits for an event, and returns all that the page has listed up to it.
func (v *pageViewer) eventsUntil(event string) (events []string) {
	v.t.Helper()
	v.waitFor(event, func(pageState) bool {
		events = slices.Clone(v.events[:slices.Index(v.events, event)+1])
		return len(events) > 0
	})
	return events
}

func (v *pageViewer) waitForSuccessor(leader string) pageState {
	v.t.Helper()
	return v.waitFor("a takeover", func(s pageState) bool { return s.Failover.Node != "" && s.Failover.Node != leader })
}

func runAction(t *testing.T, up *harness.Launcher, args ...string) {
	t.Helper()
	if _, stderr, code := up.Run(args...); code != 0 {
		t.Fatalf("dengine-up %v exited with code %d: %s", args, code, stderr)
	}
}

// A timedWrite is a write that node acknowledged.
type timedWrite struct {
	sent, answered time.Time
	node           string
}

// startTimedWrites writes through the balancer until the test ends. The function that it returns lists the
// writes so far.
func startTimedWrites(t *testing.T, up *harness.Launcher) func() []timedWrite {
	var mu sync.Mutex
	var writes []timedWrite
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		url := fmt.Sprintf("http://127.0.0.1:%d/kv/a", 8080+up.Offset)
		for t.Context().Err() == nil {
			req, _ := http.NewRequestWithContext(t.Context(), http.MethodDelete, url, nil) // the URL is valid
			sent := time.Now()
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				return
			}
			_, _ = io.Copy(io.Discard, resp.Body)
			resp.Body.Close()

			if resp.StatusCode == http.StatusOK {
				mu.Lock()
				writes = append(writes, timedWrite{sent, time.Now(), resp.Header.Get("Dengine-Node")})
				mu.Unlock()
			}
		}
	})

	return func() []timedWrite {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(writes)
	}
}

// The client's gap runs from sending the last write that the old leader answered to getting the next response.
// The real gap lies within that, however slow the machine is.
func TestPageShowsNoLongerGapThanClientSaw(t *testing.T) {
	t.Parallel()
	for _, action := range []string{"pause", "partition"} {
		t.Run(action, func(t *testing.T) {
			t.Parallel()
			up := harness.Up(t, "--faults")
			page, _ := viewPage(t, up)
			writes := startTimedWrites(t, up)
			harness.Until(t, "some writes", func() bool { return len(writes()) > 10 })

			before := writes()
			leader := before[len(before)-1].node
			runAction(t, up, action, leader)
			failover := page.waitForSuccessor(leader).Failover
			shown := time.Duration(failover.Gap * float64(time.Millisecond))

			var last, next timedWrite
			harness.Until(t, "a write to the new leader", func() bool {
				all := writes()[len(before)-1:]
				i := slices.IndexFunc(all, func(w timedWrite) bool { return w.node != leader })
				if i > 0 {
					last, next = all[i-1], all[i]
				}
				return i > 0
			})
			if early := last.sent.UnixMilli() - failover.Start; early > 0 {
				t.Errorf("%s answered a write that was sent %d ms into the gap that the page shows", leader, early)
			}

			seen := next.answered.Sub(last.sent)
			t.Logf("the page shows %v, and the client saw %v", shown, seen)
			if shown > seen+time.Millisecond { // the page rounds its times
				t.Errorf("the page shows %v without a leader, but the client saw only %v", shown, seen)
			}
		})
	}
}

func TestPageListsStopBeforeTakeover(t *testing.T) {
	t.Parallel()
	up := harness.Up(t)
	page, leader := viewPage(t, up)

	runAction(t, up, "stop", leader)
	next := page.waitForSuccessor(leader).Failover.Node
	runAction(t, up, "start", leader)

	want := []string{leader + " stopped", next + " leader", leader + " up"}
	if diff := cmp.Diff(want, page.eventsUntil(leader+" up")); diff != "" {
		t.Errorf("events (-want +got):\n%s", diff)
	}
}

func TestPageListsKillOfPausedNode(t *testing.T) {
	t.Parallel()
	up := harness.Up(t)
	page, _ := viewPage(t, up)

	runAction(t, up, "pause", "n2")
	page.eventsUntil("n2 silent paused")
	runAction(t, up, "kill", "n2")
	page.eventsUntil("n2 down down")
}

// A slow follower hears of commits late, so it believes that it is up to date.
func TestPageShowsLagOfSlowFollower(t *testing.T) {
	t.Parallel()
	up := harness.Up(t, "--faults")
	page, leader := viewPage(t, up)
	follower := slices.IndexFunc([]string{"n1", "n2"}, func(name string) bool { return name != leader })
	startTimedWrites(t, up)

	runAction(t, up, "slow", fmt.Sprint("n", follower+1), "--by", "500ms")
	var lastUpToDate int64
	state := page.waitFor("the follower to stay behind for three seconds", func(s pageState) bool {
		if lastUpToDate == 0 || s.Nodes[follower].Lag <= 20 {
			lastUpToDate = s.At
		}
		return s.At-lastUpToDate > 3000 && s.Leader != ""
	})

	behind := state.Nodes[follower]
	for _, n := range state.Nodes {
		if n.Leads && behind.Lag != n.Applied-behind.Applied {
			t.Errorf("lag = %d, but the indexes are %d and %d", behind.Lag, n.Applied, behind.Applied)
		}
	}
}

func TestButtonExplainsFrozenLauncher(t *testing.T) {
	t.Parallel()
	up := harness.Up(t)
	viewPage(t, up)
	origin, token, _ := strings.Cut(strings.Fields(up.Row("live page"))[0], "/#")
	req, err := http.NewRequest(http.MethodPost, origin+"/nodes/n1/kill", nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Origin", origin)
	req.Header.Set("Authorization", "Bearer "+token)

	up.Signal(syscall.SIGSTOP)
	defer up.Signal(syscall.SIGCONT)
	// Its other threads keep answering until the one that receives the signal is scheduled.
	if _, err := syscall.Wait4(up.PID(), nil, syscall.WUNTRACED, nil); err != nil {
		t.Fatal(err)
	}

	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	var problem struct{ Message string }
	if err := json.NewDecoder(resp.Body).Decode(&problem); err != nil {
		t.Fatal(err)
	}
	if want := "dengine-up is not responding, so nothing was done"; problem.Message != want {
		t.Errorf("message = %q, want %q", problem.Message, want)
	}
}

// Anyone may write here, so the nodes don't report that they need a token, and the balancer has no tokens file.
func TestLivePageHidesKeysThatAnonymousClientsCannotRead(t *testing.T) {
	t.Parallel()
	tokens := filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(tokens, []byte("- - write:\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c := harness.Start(t, harness.Options{Nodes: 1, NodeArgs: []string{"--tokens", tokens}})
	url := "http://" + c.Frontend + "/kv/c0ffee"
	if status := c.Do(http.MethodGet, url, "").Status; status != http.StatusUnauthorized {
		t.Fatalf("anonymous read: status = %d, want 401", status)
	}

	events, err := (&http.Client{Timeout: harness.WaitTimeout}).Get("http://" + c.Admin + "/events")
	if err != nil {
		t.Fatal(err)
	}
	defer events.Body.Close()

	// The page only shows slow requests. On a busy machine, a write can miss the pause, so repeat it until it is slow.
	harness.Until(t, "a slow write", func() bool {
		resumed := make(chan struct{})
		defer func() { <-resumed }()
		c.Nodes[0].Signal(syscall.SIGSTOP)
		time.AfterFunc(300*time.Millisecond, func() {
			c.Nodes[0].Signal(syscall.SIGCONT)
			close(resumed)
		})

		start := time.Now()
		if status := c.Do(http.MethodPut, url, "1").Status; status != http.StatusOK {
			t.Fatalf("anonymous write: status = %d, want 200", status)
		}
		return time.Since(start) > 200*time.Millisecond
	})

	lines := bufio.NewScanner(events.Body)
	for lines.Scan() {
		if strings.Contains(lines.Text(), "c0ffee") {
			t.Fatalf("the page shows the key: %s", lines.Text())
		}
		if strings.Contains(lines.Text(), `"PUT"`) {
			return
		}
	}
	t.Fatalf("the page never showed the write: %v", lines.Err())
}
