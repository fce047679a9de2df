package failover

import (
	"os"
	"sync"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// probeInterval is the delay between a diskProbe's writes. It is shorter than any stall worth
// investigating.
const probeInterval = 20 * time.Millisecond

// A diskProbe repeatedly syncs a scratch file on the nodes' disk. If a cluster stall coincides with
// an equally slow sync, the disk is to blame rather than dengine.
type diskProbe struct {
	mu    sync.Mutex
	syncs []span // the end time is zero for a sync that is still running
}

// A span is a time interval.
type span struct{ start, end time.Time }

// startDiskProbe probes the disk that contains dir until the test finishes.
func startDiskProbe(t harness.T, dir string) *diskProbe {
	t.Helper()
	f, err := os.CreateTemp(dir, "disk-probe-")
	if err != nil {
		t.Fatalf("probe the disk: %v", err)
	}

	p := new(diskProbe)
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			if err := p.sync(f); err != nil {
				t.Errorf("probe the disk: %v", err)
				return
			}
			select {
			case <-done:
				return
			case <-time.After(probeInterval):
			}
		}
	})

	t.Cleanup(func() {
		close(done)
		wg.Wait()
		f.Close()
	})
	return p
}

// sync overwrites one block of f and records how long it takes to reach the disk.
func (p *diskProbe) sync(f *os.File) error {
	p.mu.Lock()
	p.syncs = append(p.syncs, span{start: time.Now()})
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.syncs[len(p.syncs)-1].end = time.Now()
	}()

	if _, err := f.WriteAt(make([]byte, 4096), 0); err != nil {
		return err
	}
	return harness.SyncData(f)
}

// longest returns the duration of the longest sync that overlaps the given span.
func (p *diskProbe) longest(during span) (longest time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, s := range p.syncs {
		if s.end.IsZero() {
			s.end = time.Now()
		}
		if s.start.Before(during.end) && s.end.After(during.start) {
			longest = max(longest, s.end.Sub(s.start))
		}
	}
	return longest
}
