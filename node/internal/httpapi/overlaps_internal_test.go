package httpapi

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

func TestCheckOverlapsAgreesWithComparingEveryPair(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for range 20_000 {
		changes := make([]kv.Change, random.IntN(7))
		want := false
		for i := range changes {
			c := &changes[i]
			c.Kind = []kv.ChangeKind{kv.ChangePut, kv.ChangeDeletePrefix}[random.IntN(2)]
			for range random.IntN(5) {
				c.Key = append(c.Key, "abc"[random.IntN(3)])
			}

			for _, earlier := range changes[:i] {
				covers := bytes.Equal(earlier.Key, c.Key) || (c.Kind == kv.ChangeDeletePrefix && bytes.HasPrefix(earlier.Key, c.Key))
				want = want || (covers && earlier.Kind == kv.ChangePut)
			}
		}

		if err := checkOverlaps(changes); (err != nil) != want {
			t.Fatalf("checkOverlaps(%v) = %v, want an error: %t", changes, err, want)
		}
	}
}

// BenchmarkCheckOverlaps checks puts that are followed by as many prefix deletes.
func BenchmarkCheckOverlaps(b *testing.B) {
	for _, n := range []int{2_000, 20_000} {
		changes := make([]kv.Change, n)
		for i := range changes {
			changes[i].Key = fmt.Appendf(nil, "key/%05d", i*7919%n)
			if i >= n/2 {
				changes[i].Kind = kv.ChangeDeletePrefix
			}
		}

		b.Run(fmt.Sprint("changes=", n), func(b *testing.B) {
			for b.Loop() {
				if err := checkOverlaps(changes); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
