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

// PortConflictError reports the required ports that are already in use.
type PortConflictError struct {
	Ports []string // e.g. "127.0.0.1:8080 (HTTP of the balancer): used by nginx (pid 812)"
	Hint  string   // suggested fix

	unidentified []string // ports whose owner could not be determined
}

func (e *PortConflictError) Error() string {
	text := "ports are in use; nothing was started:\n  " + strings.Join(e.Ports, "\n  ") + "\n"
	if len(e.unidentified) > 0 {
		text += "To find the processes, which may be left over from a killed dengine-up, run:\n" +
			"  sudo lsof -nP -sTCP:LISTEN -iTCP:" + strings.Join(e.unidentified, ",") + "\n"
	}
	return text + e.Hint
}

// CheckPorts returns nil if all the addresses are free. Otherwise, it returns an error whose Hint
// the caller should fill in.
func CheckPorts(addrs []plan.Address) *PortConflictError {
	conflicts := findConflicts(addrs)
	if len(conflicts) == 0 {
		return nil
	}

	e := &PortConflictError{}
	owners := portOwners()
	for _, c := range conflicts {
		_, port, _ := net.SplitHostPort(c.Addr) // planned addresses are always valid
		e.Ports = append(e.Ports, fmt.Sprintf("%s (%s): %s", c.Addr, c.Purpose, cmp.Or(owners[port], c.err.Error())))
		if owners[port] == "" {
			e.unidentified = append(e.unidentified, port)
		}
	}
	return e
}

type conflict struct {
	plan.Address
	err error
}

// findConflicts returns the addresses that are unavailable.
func findConflicts(addrs []plan.Address) (out []conflict) {
	// Block forks while probing, or a child would inherit our listeners and hold the ports until it
	// execs. We can't do this on macOS, where net.Listen takes the same lock and could deadlock
	// with a pending fork.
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
		// Clients try ::1 first when connecting to localhost, so the port must be free there too.
		a.Addr = net.JoinHostPort("::1", port)
		err := probe(a.Addr, net.Listen)
		if errors.Is(err, syscall.EADDRINUSE) { // any other error means that IPv6 is unavailable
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

// offsetStep is the increment between the offsets that FreeOffset tries. Clusters at these offsets
// never share a port unless they are exactly 1000 apart.
const offsetStep = 100

// FreeOffset returns the lowest offset that is not claimed and at which all of a cluster's ports are
// currently free. If nodes is zero, it allows for a cluster of any size.
func FreeOffset(o plan.Options, nodes int, claimed func(offset int) bool) (offset int, ok bool) {
	names := plan.GrowNames(nil, cmp.Or(nodes, plan.MaxNodes))
	for o.PortOffset = offsetStep; o.PortOffset <= plan.MaxPortOffset; o.PortOffset += offsetStep {
		if claimed(o.PortOffset) {
			continue
		}
		if p, err := plan.New(o, names); err == nil && len(findConflicts(p.Addresses("", true))) == 0 {
			return o.PortOffset, true
		}
	}
	return 0, false
}
