package httpapi_test

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

const acceptEvents = "Accept: text/event-stream"

func openWatch(c *clustertest.Client, query string, headers ...string) *harness.Watch {
	c.T.Helper()
	return harness.OpenWatch(c.T, "http://"+c.Addr()+"/kv?"+query, headers...)
}

func wantPages(t *testing.T, w *harness.Watch, want ...string) (last harness.Event) {
	t.Helper()
	for _, text := range want {
		last = w.Page()
		if last.String() != text {
			t.Fatalf("page = %.200q, want %.200q", last, text)
		}
		if last.ID != last.Since {
			t.Fatalf("id = %q, want the position %q", last.ID, last.Since)
		}
	}
	return last
}

func TestWatchStreamsChanges(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	for _, key := range []string{"p/a", "p/b", "p/c", "q"} {
		c.Write(key, "1")
	}

	w := openWatch(c, "prefix=p/&limit=2")
	if got := w.Response.Header.Get("X-Accel-Buffering"); got != "no" {
		t.Errorf("X-Accel-Buffering = %q, want no", got)
	}
	wantPages(t, w, "reset p/a=1 p/b=1 more", "p/c=1")
	if e, _ := w.Next(); e.Name != "heartbeat" {
		t.Errorf("event after the first round = %+v, want a heartbeat", e)
	}

	c.Write("q", "2")
	c.Write("p/a", "two\n\nid: lines\r")
	wantPages(t, w, "p/a=two\n\nid: lines\r")
	c.Do("DELETE", "/kv/p/b", "")
	wantPages(t, w, "-p/b")

	wantBodyContains(t, "metrics", c.Do("GET", c.Health("/metrics"), ""), `dengine_node_watchers{kind="stream"} 1`)
	w.Response.Body.Close()
	harness.Until(t, "the node to notice that the client has left", func() bool { return c.API.LongPolls() == 0 })
}

func TestWatchStartsFromPosition(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	c.Write("p/a", "1")
	older := wantPages(t, openWatch(c, "prefix=p/"), "reset p/a=1").ID
	c.Write("p/b", "2")
	newer := openWatch(c, "prefix=p/").Heartbeat().ID
	foreign := openWatch(c, "prefix=p").Page().ID

	wantPages(t, openWatch(c, "prefix=p/&wait=3s&since="+older), "p/b=2")
	wantPages(t, openWatch(c, "prefix=p/&since="+older, "Last-Event-ID: "+newer), "")
	wantPages(t, openWatch(c, "prefix=p/&since="+foreign), "reset p/a=1 p/b=2")
	wantPages(t, openWatch(c, "prefix=p/&keys_only", "Last-Event-ID: nonsense"), "reset p/a= p/b=")
}

func TestWatchStartsOverOnlyIfItMissedAForgottenDeletion(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	c.Write("p/a", "1")
	waiting := openWatch(c, "prefix=p/")
	since := waiting.Page().ID

	// Fill the list of deleted keys.
	for round := range 12 {
		var puts []string
		for i := range 200 {
			puts = append(puts, fmt.Sprintf(`{"put":"q/%04000d","value":""}`, round*200+i))
		}
		wantStatus(t, "puts", c.Do("POST", "/kv/txn", `{"then":[`+strings.Join(puts, ",")+`]}`), 200)
		wantStatus(t, "deletion", c.Do("POST", "/kv/txn", `{"then":[{"delete_prefix":"q/"}]}`), 200)
	}

	c.Write("p/b", "2")
	wantPages(t, waiting, "p/b=2")
	wantPages(t, openWatch(c, "prefix=p/&since="+since), "reset p/a=1 p/b=2")
}

func TestWatchRejectsWhatItCannotHonour(t *testing.T) {
	t.Parallel()
	file, secrets := clustertest.TokensFile(t, "shop read:mine/")
	c := clustertest.StartSingleWithClient(t, func(c *engine.Config) { c.Tokens = file })
	token := "Authorization: Bearer " + secrets[0]

	for _, query := range []string{
		"start=mine/a&end=mine/z", // the token covers the range, but not the prefix that would be streamed
		"prefix=mine/&reverse", "prefix=mine/&count", "prefix=mine/&consistency=eventual", "prefix=mine/&wait=soon",
	} {
		wantError(t, query, c.Do("GET", "/kv?"+query, "", acceptEvents, token), 400, "bad_request")
	}
	wantStatus(t, "another prefix", c.Do("GET", "/kv?prefix=m", "", acceptEvents, token), 403)
	wantStatus(t, "a body", c.Do("GET", "/kv?prefix=mine/", "x", acceptEvents, token), 400)
	wantHeader(t, "HEAD", c.Do("HEAD", "/kv?prefix=mine/", "", acceptEvents, token), "Content-Type", "application/json")
}

func TestWatchEndsWhenItsTokenIsRevoked(t *testing.T) {
	t.Parallel()
	file, secrets := clustertest.TokensFile(t, "shop read:")
	c := clustertest.StartSingleWithClient(t, func(c *engine.Config) { c.Tokens = file })
	w := openWatch(c, "prefix=p/", "Authorization: Bearer "+secrets[0])
	w.Heartbeat()

	if err := os.WriteFile(file, []byte("- - read:public/\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := c.Node.Security().Tokens.Reload(); err != nil {
		t.Fatal(err)
	}
	if _, err := w.End(); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the watch ended with %v, want a reset", err)
	}
	harness.Until(t, "the watch to be released", func() bool { return c.API.LongPolls() == 0 })
}

func TestWatchEndsCleanlyAfterItsLifetime(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	c.API.SetWatchTimes(time.Hour, 20*time.Millisecond)
	if _, err := openWatch(c, "").End(); err != io.EOF {
		t.Errorf("the watch ended with %v, want a complete response", err)
	}
}

func TestHeartbeatsNeverClaimMoreThanTheCopyHolds(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	leader := c.Leader()
	follower := c.Others(leader)[0]
	c.Servers[follower].API.SetWatchTimes(time.Millisecond, time.Hour)

	const elapsed = time.Hour // as after a balancer has served the request for that long
	sent := time.Now().Add(-elapsed)
	w := harness.OpenWatch(t, c.API(follower, "/kv"), fmt.Sprint("X-Dengine-Elapsed: ", elapsed.Milliseconds()))
	for i := range 30 {
		want := fmt.Sprint("k=", i)
		c.Put(leader, "k", fmt.Sprint(i))
		acknowledged := time.Now()

		var got string
		for confirmed := sent; confirmed.Before(acknowledged); {
			e, err := w.Next()
			switch {
			case err != nil:
				t.Fatal(err)
			case e.Name == "":
				got = strings.TrimPrefix(e.String(), "reset ")
			default:
				confirmed = sent.Add(time.Duration(e.ConfirmedMS) * time.Millisecond)
			}
			if ahead := time.Until(confirmed); ahead > 0 {
				t.Fatalf("a heartbeat is %v in the future", ahead)
			}
		}
		if got != want {
			t.Fatalf("a heartbeat confirmed %q after %q had been acknowledged", got, want)
		}
	}
}

func TestWatchEndsWithoutHeartbeatsOnceTheMajorityIsLost(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	leader := c.Leader()
	c.Servers[leader].API.SetWatchTimes(10*time.Millisecond, time.Hour)
	stopping := harness.OpenWatch(t, c.API(c.Others(leader)[0], "/kv"))
	w := harness.OpenWatch(t, c.API(leader, "/kv"))
	opened := time.Now()

	for _, i := range c.Others(leader) {
		c.Stop(i)
	}
	lost := time.Since(opened)

	if _, err := stopping.End(); err != io.EOF {
		t.Errorf("the watch on a node that stopped ended with %v, want a complete response", err)
	}
	rest, err := w.End()
	if err != io.ErrUnexpectedEOF {
		t.Errorf("the watch ended with %v, want it to be cut off", err)
	}
	if last := rest[len(rest)-1]; last.ConfirmedMS > lost.Milliseconds()+1000 {
		t.Errorf("the last heartbeat confirms %d ms, but the majority was lost after %v", last.ConfirmedMS, lost)
	}
}

func TestWatchIsConfirmedAgainWhenTheLeaderChanges(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	leader := c.Leader()
	follower := c.Others(leader)[0]
	c.Servers[follower].API.SetWatchTimes(time.Hour, time.Hour)
	w := harness.OpenWatch(t, c.API(follower, "/kv"))
	first := w.Heartbeat()

	c.Stop(leader)
	if next := w.Heartbeat(); next.ConfirmedMS < first.ConfirmedMS {
		t.Errorf("the heartbeats went back from %d to %d ms", first.ConfirmedMS, next.ConfirmedMS)
	}
}

// With these timeouts, the node takes half a minute to count as out of touch.
func TestWatchIsCutOffWhenALongPollWouldFail(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3, clustertest.Timeouts10s, func(c *engine.Config) { c.ReadTimeout = 2 * time.Second })
	leader := c.Settle()
	c.Servers[leader].API.SetWatchTimes(10*time.Millisecond, 12*time.Second)
	w := harness.OpenWatch(t, c.API(leader, "/kv"))

	for _, i := range c.Others(leader) {
		c.Stop(i)
	}
	if _, err := w.End(); err != io.ErrUnexpectedEOF {
		t.Errorf("the watch ended with %v, want it to be cut off", err)
	}
}

// The round is larger than the sockets can buffer, so the node is still sending it when the keys change.
func TestSlowWatchGetsARoundFromOneStateAndThenTheNewest(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	const keys = 24
	padding := strings.Repeat(".", 512<<10)
	for i := range keys {
		c.Write(fmt.Sprintf("%02d", i), "old"+padding)
	}

	w := openWatch(c, "")
	w.Page()
	if c.API.WatchMemory() < keys*512<<10 {
		t.Errorf("%d bytes are reserved, want the whole round", c.API.WatchMemory())
	}
	for _, value := range []string{"skipped", "new"} {
		c.Write("00", value)
		c.Write("23", value)
	}

	for i := 1; i < keys-1; i++ {
		wantPages(t, w, fmt.Sprintf("%02d=old%s more", i, padding))
	}
	wantPages(t, w, "23=old"+padding, "00=new 23=new")
	harness.Until(t, "the memory to be released", func() bool { return c.API.WatchMemory() == 0 })
}

func TestWatchWithLittleMemorySendsARoundInParts(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t, func(c *engine.Config) { c.MemoryBytes = 64 << 20 })
	value := strings.Repeat("\x01", 1<<20) // six times as large in JSON
	for _, key := range []string{"a", "b", "c"} {
		c.Write(key, value)
	}

	w := openWatch(c, "")
	wantPages(t, w, "reset a="+value+" more")
	if used, limit := c.API.WatchMemory(), int64(c.API.Limits().MemoryBytes/2); used > limit {
		t.Errorf("%d bytes are reserved, want at most %d", used, limit)
	}
	wantPages(t, w, "b="+value+" more", "c="+value)
}

func TestWatchesShareRoundsWithoutMixingStates(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	const last = 60

	// Each state has a, b and one key of its own, all with the same value.
	var watches []*harness.Watch
	for i := range last + 1 {
		txn := `{"then":[{"put":"a","value":"%d"},{"put":"b","value":"%[1]d"},{"put":"n%[1]d","value":"%[1]d"},{"delete":"n%d"}]}`
		wantStatus(t, "write", c.Do("POST", "/kv/txn", fmt.Sprintf(txn, i, i-1)), 200)
		if i%4 == 0 {
			watches = append(watches, openWatch(c, fmt.Sprint("limit=", 1+i%3)))
		}
	}

	for _, w := range watches {
		keys := map[string]string{}
		for previous := -1; previous < last; {
			page := w.Page()
			for _, it := range page.Items {
				keys[it.Key] = it.Value
				if !it.Found {
					delete(keys, it.Key)
				}
			}
			if page.More {
				continue
			}

			var n int
			_, _ = fmt.Sscan(keys["a"], &n)
			if want := fmt.Sprintf("map[a:%d b:%[1]d n%[1]d:%[1]d]", n); fmt.Sprint(keys) != want || n <= previous {
				t.Fatalf("after state %d, the copy is %v", previous, keys)
			}
			previous = n
		}
	}
}
