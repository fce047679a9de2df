package stats_test

import (
	"testing"
	"time"

	"github.com/dengine/dengine/test/stats"
)

func TestQuantileUsesNearestRank(t *testing.T) {
	t.Parallel()
	values := []time.Duration{3, 1, 2}
	for q, want := range map[float64]time.Duration{0: 1, 0.5: 2, 0.99: 3, 1: 3} {
		if got := stats.Quantile(values, q); got != want {
			t.Errorf("Quantile(%d, %v) = %d, want %d", values, q, got, want)
		}
	}

	if got := stats.Quantile([]float64{4, 3}, 0.5); got != 3 {
		t.Errorf("median of 3 and 4 = %v, want 3", got)
	}
	if got := stats.Quantile[float64](nil, 0.5); got != 0 {
		t.Errorf("median of an empty slice = %v, want 0", got)
	}
}
