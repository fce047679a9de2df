package cost_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// BenchmarkCallers measures calls from goroutines that share a client. Each call has its own
// cancellable context, as in an HTTP handler. One iteration is 1,000 calls.
func BenchmarkCallers(b *testing.B) {
	const keys = 1000
	c := harness.Start(b, harness.Options{Programs: *programs})
	db, value := newClient(b, c), strings.Repeat("v", 256)
	for i := range keys {
		if _, err := db.Put(b.Context(), fmt.Sprint("k/", i), value, 0); err != nil {
			b.Fatal(err)
		}
	}

	for _, op := range []struct {
		name string
		call func(ctx context.Context, caller int) error
	}{
		{"get", func(ctx context.Context, _ int) error {
			_, err := db.Get(ctx, fmt.Sprint("k/", rand.N(keys)))
			return err
		}},
		{"put", func(ctx context.Context, _ int) error {
			_, err := db.Put(ctx, fmt.Sprint("k/", rand.N(keys)), value, 0)
			return err
		}},
		{"put-one-key", func(ctx context.Context, _ int) error {
			_, err := db.Put(ctx, "k/0", value, 0)
			return err
		}},
		{"lock", func(ctx context.Context, caller int) error {
			return lockOnce(ctx, db, fmt.Sprint(caller))
		}},
	} {
		for _, callers := range []int{1, 64, 256, 10_000} {
			b.Run(fmt.Sprintf("%s/callers=%d", op.name, callers), func(b *testing.B) {
				measureCallers(b, c, callers, op.call)
			})
		}
	}
}

func lockOnce(ctx context.Context, db *client.Client, name string) error {
	lock, err := db.Lock(ctx, name, time.Minute)
	if err != nil {
		return err
	}
	return lock.Release()
}

// measureCallers keeps the callers busy throughout, so that no iteration waits for its slowest call.
func measureCallers(b *testing.B, c *harness.Cluster, callers int, call func(context.Context, int) error) {
	var running sync.WaitGroup
	defer running.Wait()
	stop := make(chan struct{})
	defer close(stop)

	results := make(chan error, 1000)
	for caller := range callers {
		running.Go(func() {
			for {
				ctx, cancel := context.WithCancel(context.Background())
				err := call(ctx, caller)
				cancel()

				select {
				case results <- err:
				case <-stop:
					return
				}
			}
		})
	}

	measure(b, c, func() {
		for range 1000 {
			if err := <-results; err != nil {
				b.Fatal(err)
			}
		}
	})
}
