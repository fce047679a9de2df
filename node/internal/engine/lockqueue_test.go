package engine_test

import (
	"context"
	"math/bits"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// startWithHeldLock returns a single node on which the key "lock" exists.
func startWithHeldLock(t *testing.T) *engine.Node {
	t.Helper()
	n := clustertest.OpenReady(t, clustertest.SingleNodeConfig(t))
	t.Cleanup(func() { _ = n.Close() })
	if _, err := n.Do(t.Context(), engine.Write{Key: []byte("lock")}); err != nil {
		t.Fatal(err)
	}
	return n
}

// None of the waiters claims the key, as if they had all died without the node noticing.
func TestUnclaimedVacancyIsOfferedToTwiceAsManyWaiters(t *testing.T) {
	t.Parallel()
	const waiters, claim = 500, 40 * time.Millisecond
	n := startWithHeldLock(t)

	woken := make([]time.Time, waiters)
	var wg sync.WaitGroup
	for _, i := range rand.Perm(waiters) {
		wg.Go(func() {
			w := engine.Waiter{Key: "lock", Ticket: engine.ETag(i), Claim: claim}
			if err := n.AwaitVacancy(t.Context(), w, nil); err != nil {
				t.Errorf("AwaitVacancy = %v, want nil", err)
			}
			woken[i] = time.Now()
		})
	}
	harness.Until(t, "the waiters to queue", func() bool { return n.Waiting("lock") == waiters })

	released := time.Now()
	if _, err := n.Do(t.Context(), engine.Write{Key: []byte("lock"), Delete: true}); err != nil {
		t.Fatal(err)
	}
	wg.Wait()

	for i, at := range woken {
		earlierRounds := bits.Len(uint(i+1)) - 1
		if got, want := at.Sub(released), time.Duration(earlierRounds)*claim; got < want {
			t.Fatalf("ticket %d was woken %v after the release, want at least %v", i, got, want)
		}
	}
	if got, oneByOne := time.Since(released), waiters*claim; got > oneByOne/2 {
		t.Errorf("waking all the waiters took %v, want far less than %v", got, oneByOne)
	}
}

// The number of waiters to wake must not keep doubling until it overflows.
func TestWaiterCanRejoinWithoutEverClaimingKey(t *testing.T) {
	t.Parallel()
	n := startWithHeldLock(t)

	for range bits.UintSize + 1 {
		if err := n.AwaitVacancy(t.Context(), engine.Waiter{Key: "absent"}, nil); err != nil {
			t.Fatalf("AwaitVacancy = %v, want nil", err)
		}
	}
}

func TestQueueIsRemovedAfterItsWaitersLeave(t *testing.T) {
	t.Parallel()
	n := startWithHeldLock(t)
	w := engine.Waiter{Key: "lock"}

	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	wantErrorIs(t, "cancelled wait", n.AwaitVacancy(cancelled, w, nil), context.Canceled)
	wantErrorIs(t, "interrupted wait", n.AwaitVacancy(t.Context(), w, cancelled.Done()), consensus.ErrInterrupted)

	harness.Until(t, "the queue to be removed", func() bool { return n.Queues() == 0 })
}

func TestCloseEndsWaitForVacancy(t *testing.T) {
	t.Parallel()
	n := startWithHeldLock(t)
	result := make(chan error)
	go func() { result <- n.AwaitVacancy(t.Context(), engine.Waiter{Key: "lock"}, nil) }()
	harness.Until(t, "the waiter to queue", func() bool { return n.Waiting("lock") == 1 })

	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	wantErrorIs(t, "wait during Close", <-result, consensus.ErrClosed)
}
