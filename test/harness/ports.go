package harness

import (
	"math/rand/v2"
	"slices"

	"github.com/dengine/dengine/internal/network/freeport"
)

// FreePorts returns n free loopback addresses. Until t finishes, no other call returns them, in
// this process or another.
func FreePorts(t T, n int) []string {
	t.Helper()
	var addrs []string
	for range n {
		addr, release, err := freeport.Any()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(release)
		addrs = append(addrs, addr)
	}
	return addrs
}

// FreeOffset finds an offset such that, for each base, the n ports starting at base+offset are
// free. It reserves them in the same way as FreePorts.
func FreeOffset(t T, n int, bases ...int) int {
	t.Helper()
	lowest, highest := slices.Min(bases), slices.Max(bases)+n
	var err error
	for range 1000 {
		offset := freeport.Min - lowest + rand.IntN(freeport.Max-highest-(freeport.Min-lowest))
		if err = reserveAll(t, offset, n, bases); err == nil {
			return offset
		}
	}
	t.Fatalf("finding free port ranges at a common offset from %v (%d ports each): %v", bases, n, err)
	return 0
}

// reserveAll reserves n ports from each base plus offset, or none if any of them is taken.
func reserveAll(t T, offset, n int, bases []int) error {
	var releases []func()
	releaseAll := func() {
		for _, release := range releases {
			release()
		}
	}

	for _, base := range bases {
		for i := range n {
			_, release, err := freeport.Reserve(base + i + offset)
			if err != nil {
				releaseAll()
				return err
			}
			releases = append(releases, release)
		}
	}

	t.Cleanup(releaseAll)
	return nil
}
