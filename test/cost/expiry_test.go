package cost_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// BenchmarkExpiryBacklog reports how late a key expires if a million others are due just before it.
func BenchmarkExpiryBacklog(b *testing.B) {
	const keys, perTxn, loadTime = 1_000_000, 1000, 30 * time.Second
	c := harness.Start(b, harness.Options{Programs: *programs})
	db, ctx := newClient(b, c), b.Context()

	var late time.Duration
	for b.Loop() {
		due := time.Now().Add(loadTime)
		for first := 0; first < keys; first += perTxn {
			var puts []client.Op
			for i := first; i < first+perTxn; i++ {
				puts = append(puts, client.Put(fmt.Sprint("session/", i*7919%keys), "value", time.Until(due)))
			}
			if _, err := db.Do(ctx, puts...); err != nil {
				b.Fatal(err)
			}
		}

		due = due.Add(100 * time.Millisecond)
		etag, err := db.Put(ctx, "last", "value", time.Until(due))
		if err != nil {
			b.Fatal(err)
		}
		if _, err := db.Wait(ctx, "last", etag); !errors.Is(err, client.ErrNotFound) {
			b.Fatalf("Wait = %v, want ErrNotFound", err)
		}
		late += time.Since(due)
	}
	b.ReportMetric(late.Seconds()/float64(b.N), "s-late/op")
}
