package failover

import (
	"os"
	"sync"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// probePause is the time between two writes of a diskProbe. It is shorter than any stall that is worth an explanation.
const probePause = 20 * time.Millisecond

// diskProbe syncs a file of its own on the disk of the nodes again and again. If that takes as long as a stall of the
// cluster at the same time, the disk has caused the stall, and not dengine.
type diskProbe struct {
	mu    sync.Mutex
	syncs []span // the last one has no end while it is in progress
}

// span is a period of time.
type span struct{ from, to time.Time }

// startDiskProbe probes the disk of a directory until t ends.
func startDiskProbe(t harness.T, dir string) *diskProbe {
	t.Helper()
	f, err := os.CreateTemp(dir, "disk-probe-")
	if err != nil {
		t.Fatalf("probe the disk: %v", err)
	}
	p := new(diskProbe)
	ended := make(chan struct{})
	var probing sync.WaitGroup
	probing.Go(func() {
		for {
			if err := p.sync(f); err != nil {
				t.Errorf("probe the disk: %v", err)
				return
			}
			select {
			case <-ended:
				return
			case <-time.After(probePause):
			}
		}
	})
	t.Cleanup(func() {
		close(ended)
		probing.Wait()
		f.Close()
	})
	return p
}

// sync overwrites one block of a file, and records how long it takes to reach the disk.
func (p *diskProbe) sync(f *os.File) error {
	p.mu.Lock()
	p.syncs = append(p.syncs, span{from: time.Now()})
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.syncs[len(p.syncs)-1].to = time.Now()
	}()
	if _, err := f.WriteAt(make([]byte, 4096), 0); err != nil {
		return err
	}
	return harness.SyncData(f)
}

// longest returns the duration of the longest sync that overlaps a period.
func (p *diskProbe) longest(during span) (longest time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.syncs {
		if s.to.IsZero() {
			s.to = time.Now()
		}
		if s.from.Before(during.to) && s.to.After(during.from) {
			longest = max(longest, s.to.Sub(s.from))
		}
	}
	return longest
}
