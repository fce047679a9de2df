package connlimit_test

import (
	"net/netip"
	"testing"

	"github.com/dengine/dengine/internal/network/connlimit"
)

func TestOneClientCannotUseAllOfSharedQuota(t *testing.T) {
	t.Parallel()
	a, b, c := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fe80::1%eth0"), netip.MustParseAddr("fe80::2")
	var s connlimit.Shares
	acquire := func(client netip.Addr, n int64, want bool) {
		t.Helper()
		if got := s.TryAcquire(client, n, 100); got != want {
			t.Errorf("TryAcquire(%v, %d) = %t, want %t (%d now in use)", client, n, got, want, s.Used())
		}
	}

	acquire(a, 75, true)
	acquire(a, 1, false) // a is the heaviest user
	acquire(b, 20, true)
	acquire(c, 6, false) // only 5 are left
	acquire(c, 5, true)

	s.Release(a, 75)
	acquire(a, 50, true)
	acquire(a, 1, false)

	s.Release(a, 50)
	s.Release(b, 25) // includes c's units, since they share a /64
	if n := s.Used(); n != 0 {
		t.Errorf("%d units of the quota are in use after all were released, want 0", n)
	}
}
