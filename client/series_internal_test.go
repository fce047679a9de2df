package client

import (
	"slices"
	"sync"
	"testing"
)

// Writers to one key share their searches for cancelled writes, and leave the list in any order.
func TestCancelledWriteIsFoundAmongManyToOneKey(t *testing.T) {
	pool, keys := newSeriesPool(), []keySpan{{key: "hot"}}

	var writers sync.WaitGroup
	for range 100 {
		writers.Go(func() {
			for range 100 {
				cancelled := make(chan struct{})
				w, _ := pool.begin(keys, cancelled)
				bystander, _ := pool.begin(keys, make(chan struct{}))

				close(cancelled)
				if !slices.Contains(pool.conflicts(keys), w) {
					t.Error("a later write could be overtaken by a cancelled one")
					return
				}
				pool.end(w, keys, nil)
				pool.end(bystander, keys, nil)
			}
		})
	}
	writers.Wait()

	if n := len(pool.cancellable); n != 0 {
		t.Errorf("%d keys are still listed as being written", n)
	}
}
