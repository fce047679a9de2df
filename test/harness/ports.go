package harness

import (
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"syscall"
)

// Listening ports are below the range from which the kernel takes the ports of outgoing connections (32768 to 60999).
// Otherwise, an outgoing connection could occupy the port of a program while it restarts. Package nodetest, which reserves
// no ports, uses those below firstPort.
const firstPort, lastPort = 20000, 32000

// FreePorts returns n free loopback addresses. Until t ends, no other call returns them, in this process or another: a
// Unix socket in the abstract namespace reserves each port.
func FreePorts(t T, n int) []string {
	t.Helper()
	var out []string
	for tries := 0; len(out) < n; tries++ {
		addr, err := reserve(t, firstPort+rand.IntN(lastPort-firstPort))
		switch {
		case err == nil:
			out = append(out, addr)
		case tries > 100*n:
			t.Fatalf("find %d free ports from %d to %d: %v", n, firstPort, lastPort, err)
		}
	}
	return out
}

// FreeOffset returns an offset such that n ports from each base plus offset are free. They are reserved as by
// FreePorts.
func FreeOffset(t T, n int, bases ...int) int {
	t.Helper()
	lowest, highest := slices.Min(bases), slices.Max(bases)+n
	var err error
	for range 1000 {
		offset := firstPort - lowest + rand.IntN(lastPort-highest-(firstPort-lowest))
		if err = reserveAll(t, offset, n, bases); err == nil {
			return offset
		}
	}
	t.Fatalf("find free ports %v, %d of each, at an offset: %v", bases, n, err)
	return 0
}

func reserveAll(t T, offset, n int, bases []int) error {
	for _, base := range bases {
		for i := range n {
			if _, err := reserve(t, base+i+offset); err != nil {
				return err
			}
		}
	}
	return nil
}

// reserve reserves a port if it is free and not reserved yet.
func reserve(t T, port int) (addr string, err error) {
	reservation, err := net.Listen("unix", fmt.Sprintf("@dengine-port-%d", port))
	if err != nil {
		return "", err
	}
	// A child that is forked meanwhile would keep the port until it executes its program.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	ln, err := net.Listen("tcp", loopback(port))
	if err != nil {
		reservation.Close()
		return "", err
	}
	t.Cleanup(func() { reservation.Close() })
	return loopback(port), ln.Close()
}

func loopback(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }
