package upstream

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A slowClient takes a while for each write.
type slowClient struct {
	strings.Builder
	delay time.Duration
}

func (c *slowClient) Write(p []byte) (int, error) {
	time.Sleep(c.delay)
	return c.Builder.Write(p)
}

// It would otherwise get minutes of old states over a slow link, even after its token has been revoked.
func TestLateSubscriberSkipsItsQueue(t *testing.T) {
	t.Parallel()
	const queued = maxQueued / 2
	for delay, wantEvents := range map[time.Duration]int{time.Millisecond: queued, maxLag * 2 / 3: 2} {
		synctest.Test(t, func(t *testing.T) {
			memory := &fakeMemory{limit: 1 << 20}
			w := &sharedWatch{memory: memory, subscribers: make(map[*subscriber]struct{})}
			sub := w.add()

			var want strings.Builder
			for i := range queued {
				event := fmt.Sprintf("id: %d\ndata: {}\n\n", i)
				if err := w.publishAll([]byte(event)); err != nil {
					t.Fatal(err)
				}
				if i < wantEvents {
					want.WriteString(event)
				}
			}
			w.add() // keeps the stream open
			sub.leave()

			client := &slowClient{delay: delay}
			r := &watchRelay{events: eventWriter{out: client, memory: memory}}
			if err := r.copyShared(&stream{subscriber: sub}); err != nil {
				t.Errorf("%v per write: error = %v, want the watch to resume", delay, err)
			}
			if got := client.String(); got != want.String() {
				t.Errorf("%v per write: the client got %q, want %q", delay, got, want.String())
			}
			if got, want := string(r.events.lastID), fmt.Sprint(wantEvents-1); got != want {
				t.Errorf("%v per write: the watch resumes from %s, want %s", delay, got, want)
			}
			if memory.used != 0 {
				t.Errorf("%v per write: %d bytes are still reserved", delay, memory.used)
			}
		})
	}
}

// It would soon have to leave again, in the middle of a round, and might never reach a consistent state.
func TestSlowClientKeepsItsOwnStream(t *testing.T) {
	t.Parallel()
	for delay, want := range map[time.Duration]bool{time.Millisecond: true, calmBacklog: false} {
		synctest.Test(t, func(t *testing.T) {
			g := &watchGroup{open: &sharedWatch{subscribers: make(map[*subscriber]struct{}), lastID: []byte("a")}}
			g.members.Store(2)
			g.open.add()

			r := &watchRelay{trip: &Trip{}, events: eventWriter{out: &slowClient{delay: delay}, hasHeartbeat: true}}
			b, _ := readBatch(strings.NewReader("id: a\ndata: {}\n\n")) // cannot fail
			if err := r.forward(b); err != nil {
				t.Fatal(err)
			}
			if got := r.subscribe(&stream{all: &Streams{}}, g, nil); got != want {
				t.Errorf("%v per write: subscribed = %t, want %t", delay, got, want)
			}
		})
	}
}
