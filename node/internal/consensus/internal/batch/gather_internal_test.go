package batch

import "testing"

// Batching never exceeds the command or size limit. A proposal that is too large by itself gets its
// own entry.
func TestBatchedProposalsRespectSizeAndCountLimits(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		counts, sizes []int
		wantEntries   []int // number of proposals in each entry
	}{
		"all fit":           {[]int{1, 3, 1}, []int{10, 30, 10}, []int{3}},
		"command limit":     {[]int{MaxEntryCommands - 5, 5, 6, MaxEntryCommands - 5, 1}, []int{1, 1, 1, 1, 1}, []int{2, 1, 2}},
		"size limit":        {[]int{1, 1, 1}, []int{60, 40, 1}, []int{2, 1}},
		"middle too large":  {[]int{1, 4, 1}, []int{1, 1000, 1}, []int{1, 1, 1}},
		"first fills entry": {[]int{MaxEntryCommands, 1}, []int{1, 1}, []int{1, 1}},
		"first too large":   {[]int{4, 1}, []int{1000, 1}, []int{1, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			p := &Proposer{cfg: Config{MaxBytes: 100}, queue: make(chan *proposal, len(tc.counts)), stopCtx: t.Context()}
			for i, n := range tc.counts {
				p.queue <- &proposal{Commands: Commands{encoded: make([]byte, tc.sizes[i]), count: n, weight: tc.sizes[i]}}
			}

			var overflow *proposal
			for i, want := range tc.wantEntries {
				var batch []*proposal
				if overflow != nil {
					batch = append(batch, overflow)
				} else if len(p.queue) == 0 {
					t.Fatalf("ran out of proposals after %d entries, want %d entries", i, len(tc.wantEntries))
				}
				if batch, overflow = p.gather(batch); len(batch) != want {
					t.Errorf("log entry %d contains %d proposals, want %d", i, len(batch), want)
				}
			}

			if overflow != nil || len(p.queue) > 0 {
				t.Error("proposals are still queued after all expected log entries were built, want none")
			}
		})
	}
}
