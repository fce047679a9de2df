package client_test

import (
	"context"
	"errors"
	"io"
	"iter"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/google/go-cmp/cmp"
)

// states yields the number of the write that each of a watch's states shows, for the given time.
func states(t *testing.T, db *client.Client, limit time.Duration) iter.Seq[int] {
	return func(yield func(int) bool) {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		for items, err := range db.Watch(ctx, "") {
			if err != nil && !errors.Is(err, ctx.Err()) {
				t.Errorf("Watch: %v", err)
			}
			if err != nil || !yield(writeNumber(t, items)) {
				return
			}
		}
	}
}

func TestWatchChoosesBetweenStreamAndPolls(t *testing.T) {
	for name, tt := range map[string]struct {
		body, interval         time.Duration
		valueBytes             int
		wantPolls, wantStreams int
	}{
		"a quick loop keeps one stream":             {0, 599 * time.Millisecond, 0, 1, 1},
		"so does a slow loop if changes are rare":   {time.Millisecond, 7 * time.Second, 0, 2, 1},
		"a slow loop polls for frequent changes":    {time.Millisecond, 599 * time.Millisecond, 0, 102, 0},
		"large values are polled, to avoid parsing": {0, 599 * time.Millisecond, 50_000, 102, 0},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				f, db := newFakeFeed(t, feedFaults{valueBytes: tt.valueBytes})
				f.keepWriting(t, tt.interval)

				seen := 0
				for range states(t, db, time.Minute) {
					seen++
					time.Sleep(tt.body)
				}

				if want := 1 + int(time.Minute/tt.interval); seen != want {
					t.Errorf("the loop saw %d states, want %d", seen, want)
				}
				if polls, streams := f.requests(); polls != tt.wantPolls || streams != tt.wantStreams {
					t.Errorf("sent %d polls and opened %d streams, want %d and %d", polls, streams, tt.wantPolls, tt.wantStreams)
				}
			})
		})
	}
}

// Whatever the body does, the next state is at least as new as the moment at which the body ended. Most
// turns are quick, so that the watch keeps returning to a stream that has old states on their way.
func TestWatchYieldsNoStateFromBeforeItsLastTurn(t *testing.T) {
	for name, body := range map[string]func(*fakeFeed, *client.Client){
		"slow":      func(*fakeFeed, *client.Client) { time.Sleep(500 * time.Millisecond) },
		"very slow": func(*fakeFeed, *client.Client) { time.Sleep(time.Minute) },
		"own write": func(_ *fakeFeed, db *client.Client) { _, _ = db.Put(context.Background(), "a", "x", 0) },
		"write by a subprocess": func(f *fakeFeed, _ *client.Client) {
			f.write()
			time.Sleep(time.Millisecond)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				f, db := newFakeFeed(t, feedFaults{lag: 250 * time.Millisecond})
				f.keepWriting(t, 100*time.Millisecond)

				turn, want := 0, 0
				for number := range states(t, db, time.Hour) {
					if number < want {
						t.Fatalf("turn %d got write %d, but %d was acknowledged before the last turn ended", turn, number, want)
					}
					if turn++; turn == 200 {
						break
					}
					if turn%20 == 0 {
						body(f, db)
						want = f.lastWriteBefore(time.Now())
					}
				}

				if _, streams := f.requests(); streams < 5 {
					t.Errorf("opened %d streams, want the watch to return to one between slow turns", streams)
				}
			})
		})
	}
}

func TestWatchPollsWhileStreamsDontWork(t *testing.T) {
	for name, faults := range map[string]feedFaults{"old node": {noStreams: true}, "proxy that buffers": {buffered: true}} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				f, db := newFakeFeed(t, faults)
				const interval = 700 * time.Millisecond
				f.keepWriting(t, interval)

				start := time.Now()
				var streamsBefore, pollsAfter int
				time.AfterFunc(5*time.Minute, func() {
					_, streamsBefore = f.requests()
					f.setFaults(feedFaults{})
				})
				time.AfterFunc(6*time.Minute, func() { pollsAfter, _ = f.requests() })

				last := 0
				for number := range states(t, db, 7*time.Minute) {
					if delay := time.Since(start) - time.Duration(last)*interval; delay > 500*time.Millisecond {
						t.Fatalf("write %d arrived after %v, want at most 500ms", last+1, delay)
					}
					last = number
				}

				if streamsBefore > 15 {
					t.Errorf("tried %d streams in five minutes, want at most 15", streamsBefore)
				}
				if polls, _ := f.requests(); polls != pollsAfter {
					t.Errorf("sent %d polls when streams had worked for a minute, want none", polls-pollsAfter)
				}
			})
		})
	}
}

// scriptedStream returns a client whose first poll finds a=1 and b=1, and whose first stream is written by
// send. Later requests hang. sent returns the address and position of each request.
func scriptedStream(t *testing.T, send func(context.Context, io.Writer)) (db *client.Client, sent <-chan string) {
	requests := make(chan string, 100)
	n := 0
	return fakeClient(t, 0, func(r *http.Request) (*http.Response, error) {
		requests <- r.URL.Host + " " + r.URL.Query().Get("since")
		switch n++; n {
		case 1:
			return respond(http.StatusOK, feedFaults{}.page(1, 1, false, "a", "b"))
		case 2:
			return eventResponse(r, func(w io.Writer) { send(r.Context(), w) })
		}
		return hangForever(r)
	}), requests
}

func TestChangesAppliesWholeRoundsOfEvents(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		db, sent := scriptedStream(t, func(_ context.Context, w io.Writer) {
			text := ": a comment\n\nid: 1\nevent: future\ndata: ?\n\n" +
				pageEvent(2, `{"items":[{"key":"b","found":false},{"key":"z","value":"1","etag":"2"}],"more":true}`) +
				pageEvent(3, `{"items":[{"key":"c","value":"\"\n","etag":"3"},{"key":"never"},{"key":"z"}],"more":false}`) +
				pageEvent(4, `{"items":[{"key":"dropped","value":"1","etag":"4"}],"more":true}`) +
				pageEvent(5, `{"items":[{"key":"a","value":"1","etag":"1"}],"more":true,"reset":true}`) +
				pageEvent(6, `{"items":[{"key_base64":"/w==","value_base64":"/g==","etag":"6"}],"more":false}`) +
				heartbeatEvent(7, 0) +
				strings.TrimSuffix(pageEvent(8, `{"items":[{"key":"a"}],"more":false}`), "\n")
			for i := range len(text) {
				_, _ = io.WriteString(w, text[i:i+1])
			}
		})

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var got [][]client.Change
		for changes, err := range db.Changes(ctx, "") {
			if err == nil {
				got = append(got, changes)
			}
		}

		put := func(key, value string, etag uint64) client.Change {
			return client.Change{Key: key, Value: value, ETag: etag}
		}
		want := [][]client.Change{
			{put("a", "1", 1), put("b", "1", 1)},
			{{Key: "b", Deleted: true}, put("c", "\"\n", 3)},
			{{Key: "c", Deleted: true}, put("\xff", "\xfe", 6)},
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("changes (-want +got):\n%s", diff)
		}
		if _, _, resumed := <-sent, <-sent, <-sent; resumed != "a:1 7" {
			t.Errorf("resumed with %q, want the position of the last whole event", resumed)
		}
	})
}

func TestWatchLeavesSilentStream(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		db, sent := scriptedStream(t, func(ctx context.Context, w io.Writer) {
			_, _ = io.WriteString(w, pageEvent(1, `{"items":[]}`))
			<-ctx.Done()
		})
		go states(t, db, time.Hour)(func(int) bool { return true })

		start := time.Now()
		if _, _, resumed := <-sent, <-sent, <-sent; resumed != "b:1 1" {
			t.Errorf("resumed with %q, want the other address", resumed)
		}
		if took := time.Since(start); took != 6*time.Second {
			t.Errorf("left the stream after %v, want 6s", took)
		}
	})
}

func TestWatchLeavesServerThatCutsItsStreamOff(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		db, sent := scriptedStream(t, func(_ context.Context, w io.Writer) {
			_, _ = io.WriteString(w, pageEvent(1, `{"items":[]}`))
			w.(*io.PipeWriter).CloseWithError(io.ErrUnexpectedEOF)
		})
		go states(t, db, time.Hour)(func(int) bool { return true })

		if _, _, resumed := <-sent, <-sent, <-sent; resumed != "b:1 1" {
			t.Errorf("resumed with %q, want the other address", resumed)
		}
	})
}

func TestWatchThatIsNotReadClosesItsStream(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		closed := make(chan struct{})
		db, _ := scriptedStream(t, func(ctx context.Context, w io.Writer) {
			_, _ = io.WriteString(w, pageEvent(2, `{"items":[{"key":"a"},{"key":"b"}]}`))
			<-ctx.Done()
			close(closed)
		})
		next, stop := iter.Pull(states(t, db, time.Hour))
		defer stop()
		next()
		next()

		start := time.Now()
		<-closed
		if took := time.Since(start); took != 6*time.Second {
			t.Errorf("closed the stream after %v, want 6s", took)
		}
	})
}

// Each stream that a watch leaves costs a connection, and the next change waits for the new one.
func TestWatchDoesNotLeaveAStreamWithEachBurst(t *testing.T) {
	for name, tt := range map[string]struct {
		body       time.Duration
		valueBytes int
	}{"slow loop": {body: time.Millisecond}, "very slow loop": {body: 2 * time.Second}, "large values": {valueBytes: 50_000}} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				f, db := newFakeFeed(t, feedFaults{valueBytes: tt.valueBytes})
				go func() {
					for i := 0; pause(t.Context(), []time.Duration{10 * time.Second, 10 * time.Millisecond}[i%2]); i++ {
						f.write()
					}
				}()

				for range states(t, db, 5*time.Minute) {
					time.Sleep(tt.body)
				}
				if _, streams := f.requests(); streams != 1 {
					t.Errorf("opened %d streams, want 1", streams)
				}
			})
		})
	}
}

func TestWatchThatCannotCatchUpByPolling(t *testing.T) {
	for name, tt := range map[string]struct{ noStreams, wantState, wantWarning bool }{
		"uses a stream":     {wantState: true},
		"warns without one": {noStreams: true, wantWarning: true},
	} {
		t.Run(name, func(t *testing.T) {
			var logged strings.Builder
			defer slog.SetDefault(slog.Default())
			slog.SetDefault(slog.New(slog.NewTextHandler(&logged, nil)))

			inVirtualTime(t, func(t *testing.T) {
				_, db := newFakeFeed(t, feedFaults{lag: 600 * time.Millisecond, endlessPolls: true, noStreams: tt.noStreams})
				gotState := false
				for range states(t, db, 15*time.Second) {
					gotState = true
				}
				if gotState != tt.wantState {
					t.Errorf("got a state = %t, want %t", gotState, tt.wantState)
				}
			})

			if warned := strings.Contains(logged.String(), "has not caught up"); warned != tt.wantWarning {
				t.Errorf("logged %q, want a warning = %t", &logged, tt.wantWarning)
			}
		})
	}
}
