package process

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"runtime"
	"strings"
	"syscall"

	"github.com/dengine/dengine/launcher/internal/plan"
)

// PortConflictError lists all ports that are in use.
type PortConflictError struct {
	Ports []string // such as "127.0.0.1:8080 (HTTP of the balancer): used by nginx (pid 812)"
	Hint  string   // what the user can do
}

func (e *PortConflictError) Error() string {
	return "ports are in use; nothing was started:\n  " + strings.Join(e.Ports, "\n  ") + "\n" + e.Hint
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
	}
	return e
}

type conflict struct {
	plan.Address
	err error // of bind
}

// taken binds all addresses at the same time for a moment, and returns those that cannot be bound.
func taken(addrs []plan.Address) (out []conflict) {
	// A child that is forked in the meantime would keep the ports until it executes its program. On macOS,
	// net.Listen takes this lock too, and could then deadlock with a fork that waits.
	if runtime.GOOS == "linux" {
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}
	for _, a := range addrs {
		l, err := net.Listen("tcp", a.Addr)
		if err != nil {
			out = append(out, conflict{a, err})
			continue
		}
		defer l.Close()
		port, isLocalhost := strings.CutPrefix(a.Addr, "127.0.0.1:")
		if !isLocalhost {
			continue
		}
		// Clients of localhost try ::1 first, and would reach another program there.
		a.Addr = net.JoinHostPort("::1", port)
		l, err = net.Listen("tcp", a.Addr)
		if err == nil {
			defer l.Close()
		} else if errors.Is(err, syscall.EADDRINUSE) { // other errors mean that the host has no IPv6
			out = append(out, conflict{a, err})
		}
	}
	return out
}

// offsetStep is the distance between the offsets that FreeOffset tries. Two multiples of it share
// no port, unless they differ by 1000.
const offsetStep = 100

// FreeOffset returns a flag such as "--port-offset 100", with the lowest offset at which all ports
// of a cluster are free now. For 0 nodes, the cluster may have any size. If there is no such
// offset, the result is "".
func FreeOffset(o plan.Options, nodes int) string {
	names := plan.GrowNames(nil, cmp.Or(nodes, plan.MaxNodes))
	for o.PortOffset = offsetStep; o.PortOffset <= plan.MaxPortOffset; o.PortOffset += offsetStep {
		if p, err := plan.New(o, names); err == nil && len(taken(p.Addresses("", true))) == 0 {
			return fmt.Sprintf("--port-offset %d", o.PortOffset)
		}
	}
	return ""
}
