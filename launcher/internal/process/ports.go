package process

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/dengine/dengine/launcher/internal/plan"
)

// PortConflictError lists all ports that are in use.
type PortConflictError struct {
	Ports []string // such as "127.0.0.1:8080 (HTTP of the balancer): used by nginx (pid 812)"
	Hint  string   // what the user can do

	unidentified []string // port numbers whose process is unknown
}

func (e *PortConflictError) Error() string {
	text := "ports are in use; nothing was started:\n  " + strings.Join(e.Ports, "\n  ") + "\n"
	if len(e.unidentified) > 0 {
		text += "To find the processes, which may be left over from a killed dengine-up, run:\n" +
			"  sudo lsof -nP -sTCP:LISTEN -iTCP:" + strings.Join(e.unidentified, ",") + "\n"
	}
	return text + e.Hint
}

// CheckPorts returns nil if all addresses are free. Otherwise, the caller sets the hint of the error.
func CheckPorts(addrs []plan.Address) *PortConflictError {
	taken := taken(addrs)
	if len(taken) == 0 {
		return nil
	}
	e := &PortConflictError{}
	holder := holders()
	for _, c := range taken {
		_, port, _ := net.SplitHostPort(c.Addr) // the plan has made the address
		e.Ports = append(e.Ports, fmt.Sprintf("%s (%s): %s", c.Addr, c.Purpose, cmp.Or(holder[port], c.err.Error())))
		if holder[port] == "" {
			e.unidentified = append(e.unidentified, port)
		}
	}
	return e
}

type conflict struct {
	plan.Address
	err error
}

// taken returns the addresses that are unavailable.
func taken(addrs []plan.Address) (out []conflict) {
	// A child that is forked in the meantime would keep the ports until it executes its program. On macOS,
	// net.Listen takes this lock too, and could then deadlock with a fork that waits.
	if runtime.GOOS == "linux" {
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}
	for _, a := range addrs {
		if err := probe(a.Addr, net.Listen); err != nil {
			out = append(out, conflict{a, err})
			continue
		}
		port, isLocalhost := strings.CutPrefix(a.Addr, "127.0.0.1:")
		if !isLocalhost {
			continue
		}
		// Clients of localhost try ::1 first, and would reach another program there.
		a.Addr = net.JoinHostPort("::1", port)
		err := probe(a.Addr, net.Listen)
		if errors.Is(err, syscall.EADDRINUSE) { // other errors mean that the host has no IPv6
			out = append(out, conflict{a, err})
		}
	}
	return out
}

// probeTimeout bounds a loopback connection attempt in case a firewall drops it.
const probeTimeout = 100 * time.Millisecond

// probe returns an error unless addr is free. A successful bind does not prove that, because macOS
// lets us bind 127.0.0.1 while another program listens on all addresses, so it also tries to connect.
func probe(addr string, listen func(network, addr string) (net.Listener, error)) error {
	ln, err := listen("tcp", addr)
	if err != nil {
		return err
	}
	ln.Close()

	conn, err := net.DialTimeout("tcp", addr, probeTimeout)
	if err != nil {
		return nil
	}
	conn.Close()
	return syscall.EADDRINUSE
}

// offsetStep is the distance between the offsets that FreeOffset tries. Two multiples of it share
// no port, unless they differ by 1000.
const offsetStep = 100

// FreeOffset returns the lowest offset that is not claimed and at which all of a cluster's ports are
// currently free. If nodes is zero, it allows for a cluster of any size.
func FreeOffset(o plan.Options, nodes int, claimed func(offset int) bool) (offset int, ok bool) {
	names := plan.GrowNames(nil, cmp.Or(nodes, plan.MaxNodes))
	for o.PortOffset = offsetStep; o.PortOffset <= plan.MaxPortOffset; o.PortOffset += offsetStep {
		if claimed(o.PortOffset) {
			continue
		}
		if p, err := plan.New(o, names); err == nil && len(taken(p.Addresses("", true))) == 0 {
			return o.PortOffset, true
		}
	}
	return 0, false
}
