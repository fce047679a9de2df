package launcher

import (
	"fmt"
	"net"

	"github.com/dengine/dengine/launcher/internal/clusterdir"
	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/launcher/internal/process"
)

// checkPorts returns an error if any of p's ports are unavailable. The error suggests a command
// that avoids them.
func checkPorts(p plan.Plan, dir *clusterdir.Dir, suggest suggester) error {
	if p.Faults {
		host, _, _ := net.SplitHostPort(p.Nodes[0].Listen.HTTP)
		if err := checkLoopbackAlias(host); err != nil {
			return err
		}
	}

	conflict := process.CheckPorts(p.Addresses("", true))
	if conflict == nil {
		return nil
	}

	conflict.Hint = "Stop the processes that are using them, or "
	if !dir.HasCluster() {
		conflict.Hint += "use other ports:\n  " + suggest.commandOnFreePorts(p.Options)
		return conflict
	}

	// The members' addresses are stored in the Raft log, but the balancer is optional.
	conflict.Hint = "The cluster in " + dir.Path + " cannot use other ports.\n" + conflict.Hint
	p.Balancer = nil
	if process.CheckPorts(p.Addresses("", true)) == nil {
		conflict.Hint += "start it without a balancer:\n  " + suggest.commandWithout("lb", "public") + " --lb none"
	} else {
		conflict.Hint += "start a separate, temporary cluster:\n  " + suggest.commandOnFreePorts(p.Options, "data-dir")
	}
	return conflict
}

// checkLoopbackAlias returns an error unless host is a local address. macOS only has 127.0.0.1 by
// default.
func checkLoopbackAlias(host string) error {
	ln, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return fmt.Errorf("--faults requires the loopback address %s: %w; on macOS, add it with: sudo ifconfig lo0 alias %[1]s",
			host, err)
	}
	return ln.Close()
}
