package client_test

import (
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node"
)

func TestReleaseTakesOneRequest(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	var requests atomic.Int32
	db := f.clientAt(f.proxy(func(*http.Request, string) action {
		requests.Add(1)
		return forward
	}))
	lock, err := db.TryLock(t.Context(), "a", time.Hour)
	if err != nil {
		t.Fatal(err)
	}

	requests.Store(0)
	f.wantReleased(lock)
	if got := requests.Load(); got != 1 {
		t.Errorf("requests = %d, want 1", got)
	}
}

// Either way, the retried delete finds that the key no longer has the lock's ETag.
func TestReleaseTellsLostResponseFromLostLock(t *testing.T) {
	t.Parallel()
	for _, want := range []error{nil, client.ErrLockLost} {
		f := newBatchFixture(t, node.Config{})
		deletes := firstThen(dropResponse, forward)
		db := f.clientAt(f.proxy(func(r *http.Request, body string) action {
			if strings.Contains(body, `"delete`) {
				return deletes(r, body)
			}
			return forward
		}))
		lock, err := db.TryLock(t.Context(), "a", time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		if want != nil {
			f.do(client.Delete("locks/a"))
		}

		if err := lock.Release(); !errors.Is(err, want) {
			t.Errorf("Release = %v, want %v", err, want)
		}
		f.wantAbsent("locks/a")
	}
}

// A full deduplication table can hold or reject a write that has an idempotency key.
func TestReleaseSucceedsIfItsIdempotencyKeyIsNotAccepted(t *testing.T) {
	t.Parallel()
	for name, keyed := range map[string]func(*http.Request, string) action{
		"held":                   firstThen(hang, hang),
		"rejected":               firstThen(http.StatusUnprocessableEntity, http.StatusUnprocessableEntity),
		"executed then rejected": firstThen(dropResponse, http.StatusUnprocessableEntity),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newBatchFixture(t, node.Config{})
			db := f.clientAt(f.proxy(func(r *http.Request, body string) action {
				if r.Header.Get("Idempotency-Key") != "" {
					return keyed(r, body)
				}
				return forward
			}))
			lock, err := db.TryLock(t.Context(), "a", time.Hour)
			if err != nil {
				t.Fatal(err)
			}
			f.wantReleased(lock)
		})
	}
}
