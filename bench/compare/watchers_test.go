package main

import (
	"context"
	"errors"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// A notifier is a watchable that calls its watchers directly.
type notifier struct {
	mu       sync.Mutex
	prefixes []string
	watchers []func(string)
}

func (*notifier) pids() []int                 { return []int{os.Getpid()} }
func (*notifier) checkLeader(harness.T) error { return nil }

func (n *notifier) put(_ context.Context, key, value string) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	for i, prefix := range n.prefixes {
		if strings.HasPrefix(key, prefix) {
			n.watchers[i](value)
		}
	}
	return nil
}

func (n *notifier) watch(ctx context.Context, _ int, prefix string, saw func(string)) error {
	n.mu.Lock()
	n.prefixes, n.watchers = append(n.prefixes, prefix), append(n.watchers, saw)
	n.mu.Unlock()

	saw(greeting)
	<-ctx.Done()
	return ctx.Err()
}

func TestAudienceCountsEachWriteOncePerWatcherOfItsPrefix(t *testing.T) {
	t.Parallel()
	for hasOwnPrefixes, want := range map[bool]int{false: 30, true: 10} {
		n := new(notifier)
		a := audience{watchers: 3, writesPerSecond: 100, hasOwnPrefixes: hasOwnPrefixes}
		sample, err := a.measure(watchable{cluster: n, put: n.put, watch: n.watch}, 100*time.Millisecond)
		if err != nil {
			t.Fatal(err)
		}
		if sample.Requests != want {
			t.Errorf("with own prefixes = %v: %d delays, want %d", hasOwnPrefixes, sample.Requests, want)
		}
	}
}

func TestFailedWatchInvalidatesTheMeasurement(t *testing.T) {
	t.Parallel()
	errLost := errors.New("lost")
	n := new(notifier)
	watch := func(_ context.Context, _ int, _ string, saw func(string)) error {
		saw(greeting)
		return errLost
	}

	a := audience{watchers: 1, writesPerSecond: 100}
	if _, err := a.measure(watchable{cluster: n, put: n.put, watch: watch}, 100*time.Millisecond); !errors.Is(err, errLost) {
		t.Errorf("error = %v, want %v", err, errLost)
	}
}
