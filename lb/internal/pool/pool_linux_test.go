package pool

import (
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

func TestKeepalivesDetectDeadHostWithin15Seconds(t *testing.T) {
	t.Parallel()
	p := newTestPool(idleBackend(t), testLimits(1))
	conn := mustGet(t, p)
	defer p.Drop(conn)

	raw, err := conn.Conn.Conn.(syscall.Conn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	option := func(name int) (value int) {
		var err error
		_ = raw.Control(func(fd uintptr) { value, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, name) })
		if err != nil {
			t.Fatal(err)
		}
		return value
	}

	if seconds := option(unix.TCP_KEEPIDLE) + option(unix.TCP_KEEPINTVL)*option(unix.TCP_KEEPCNT); seconds > 15 {
		t.Errorf("keepalives give up after %d s, want at most 15", seconds)
	}
}
