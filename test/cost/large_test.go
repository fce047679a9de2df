package cost_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// BenchmarkLargePuts measures one caller that keeps overwriting a large value.
func BenchmarkLargePuts(b *testing.B) {
	for _, size := range []int{100_000, 1_000_000} {
		b.Run(fmt.Sprint("bytes=", size), func(b *testing.B) {
			c := harness.Start(b, harness.Options{Programs: *programs})
			db, value := newClient(b, c), strings.Repeat("v", size)
			measure(b, c, func() {
				if _, err := db.Put(b.Context(), "large", value, 0); err != nil {
					b.Fatal(err)
				}
			})
		})
	}
}
