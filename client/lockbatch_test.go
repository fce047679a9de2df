package client_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
)

// lockInBatches makes db batch every eligible call, and acquires the lock "a".
func lockInBatches(t *testing.T, db *client.Client, ttl time.Duration) *client.Lock {
	t.Helper()
	_, release := db.HoldBatches()
	release()

	lock, err := db.TryLock(t.Context(), "a", ttl)
	if err != nil {
		t.Fatal(err)
	}
	return lock
}

func (f *batchFixture) wantReleased(lock *client.Lock) {
	f.t.Helper()
	if err := lock.Release(); err != nil {
		f.t.Errorf("Release = %v, want nil", err)
	}
	f.wantAbsent("locks/a")
}

func TestLockRequestsAreBatched(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	f.wantReleased(lockInBatches(t, f.client(forward), time.Hour))
	f.wantAlone(0)
}

func TestLockSurvivesLostResponsesToBatches(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	f.wantReleased(lockInBatches(t, f.client(dropResponse), time.Hour))
}

func TestBatchedLockWorksWithFullDeduplicationTable(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	target, _ := url.Parse(f.url)
	cluster := httputil.NewSingleHostReverseProxy(target)
	full := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Idempotency-Key") == "" {
			cluster.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Dengine-Outcome", "not-applied")
		if !isBatch(r) {
			w.WriteHeader(http.StatusServiceUnavailable)
			_, _ = io.WriteString(w, `{"error":"deduplication_full"}`)
			return
		}
		_, _ = io.WriteString(w, `{"results":[{"status":503,"body":{"error":"deduplication_full"}}]}`)
	}))
	defer full.Close()

	f.wantReleased(lockInBatches(t, f.clientAt(full.URL), time.Hour))
}

func TestRenewalsAndEventualReadsAreNotBatchedForLock(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	var renewed atomic.Bool
	proxy := f.proxy(func(r *http.Request, body string) action {
		isRenewal := strings.Contains(body, "touch")
		if isRenewal && isBatch(r) {
			t.Error("a renewal was batched, want it to be sent alone")
		}
		if level := r.URL.Query().Get("consistency"); level == "eventual" {
			t.Errorf("consistency of the lock's read = %s, want linearizable", level)
		}
		renewed.CompareAndSwap(false, isRenewal)
		return forward
	})

	db := clientFor(t, client.Config{URLs: []string{proxy}, Token: f.token, Consistency: client.Eventual})
	lock := lockInBatches(t, db, 9*time.Second)
	harness.Until(t, "a renewal", renewed.Load)
	f.wantReleased(lock)
}

func TestBatchOfWritesWaitsForLockThatIsReading(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	var readDone atomic.Bool
	reading, resume := make(chan struct{}), make(chan struct{})
	reads := f.interceptingProxy(func(w http.ResponseWriter, _ *http.Request) {
		close(reading)
		select {
		case <-resume:
		case <-t.Context().Done():
		}
		readDone.Store(true)
		_, _ = io.WriteString(w, `{"items":[{"key":"locks/a","found":false}]}`)
	}, nil)
	db := f.clientAt(reads)
	waiting, release := db.HoldBatches()
	release()

	locked := make(chan error, 1)
	go func() {
		lock, err := db.TryLock(t.Context(), "a", time.Hour)
		if err == nil {
			err = lock.Release()
		}
		locked <- err
	}()
	harness.Receive(t, "the lock's read", reading)
	added := make(chan bool, 1)
	go func() {
		adder(t.Context(), "ok/n")(db)
		added <- readDone.Load()
	}()

	harness.Until(t, "the write to wait in its batch", func() bool { return waiting() == 1 })
	close(resume)
	if waited := harness.Receive(t, "the write", added); !waited {
		t.Error("the write finished before the lock's read, want its batch to wait")
	}
	if err := harness.Receive(t, "the lock to be released", locked); err != nil {
		t.Error(err)
	}
}
