package cost_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// BenchmarkWatchers measures one change that 300 watchers of a prefix all receive.
func BenchmarkWatchers(b *testing.B) {
	const watchers = 300
	c := harness.Start(b, harness.Options{Programs: *programs})
	for _, clients := range []int{1, watchers} {
		b.Run(fmt.Sprint("clients=", clients), func(b *testing.B) {
			var dbs []*client.Client
			for range clients {
				dbs = append(dbs, newClient(b, c))
			}

			var running sync.WaitGroup
			defer running.Wait()
			ctx, cancel := context.WithCancel(b.Context())
			defer cancel()

			seen := make(chan error, 2*watchers)
			for i := range watchers {
				running.Go(func() {
					for _, err := range dbs[i%clients].Watch(ctx, "config/") {
						seen <- err
					}
				})
			}
			waitForAll := func() {
				for range watchers {
					if err := <-seen; err != nil {
						b.Fatal(err)
					}
				}
			}

			waitForAll()
			measure(b, c, func() {
				if _, err := dbs[0].Put(ctx, "config/a", "a short value", 0); err != nil {
					b.Fatal(err)
				}
				waitForAll()
			})
		})
	}
}

// BenchmarkIdleWatchers measures three seconds in which 1,000 watchers have nothing to receive.
func BenchmarkIdleWatchers(b *testing.B) {
	c := harness.Start(b, harness.Options{Programs: *programs})
	db := newClient(b, c)
	for _, watchers := range []int{0, 1000} {
		b.Run(fmt.Sprint("watchers=", watchers), func(b *testing.B) {
			var running, started sync.WaitGroup
			defer running.Wait()
			ctx, cancel := context.WithCancel(b.Context())
			defer cancel()

			started.Add(watchers)
			for i := range watchers {
				running.Go(func() {
					done := sync.OnceFunc(started.Done)
					for _, err := range db.Watch(ctx, fmt.Sprint("config/", i, "/")) {
						if err != nil && ctx.Err() == nil {
							b.Error(err)
						}
						done()
					}
				})
				time.Sleep(3 * time.Millisecond) // spread the polls out, so that they cannot share work
			}

			started.Wait()
			measure(b, c, func() { time.Sleep(3 * time.Second) })
		})
	}
}
