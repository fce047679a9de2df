package launcher

import (
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/dengine/dengine/launcher/internal/clusterdir"
	"github.com/dengine/dengine/launcher/internal/control"
	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/launcher/internal/process"
)

// checkPorts returns an error if any of p's ports are unavailable. The error suggests a command
// that avoids them.
func (c Config) checkPorts(p plan.Plan, dir *clusterdir.Dir) error {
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
		conflict.Hint += "use other ports:\n  " + c.commandOnFreePorts(p.Options)
		return conflict
	}

	// The members' addresses are stored in the Raft log, but the balancer is optional.
	conflict.Hint = "The cluster in " + dir.Path + " cannot use other ports.\n" + conflict.Hint
	p.Balancer = nil
	if process.CheckPorts(p.Addresses("", true)) == nil {
		conflict.Hint += "start it without a balancer:\n  " + c.commandWithout("lb", "public") + " --lb none"
	} else {
		conflict.Hint += "start a separate, temporary cluster:\n  " + c.commandOnFreePorts(p.Options, "data-dir")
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

// commandOnFreePorts is like commandWithout but also switches to a free port offset.
func (c Config) commandOnFreePorts(o plan.Options, omit ...string) string {
	command := c.commandWithout(append(omit, "port-offset")...) + " --port-offset "
	claimed := func(offset int) bool { return len(control.FindByOffset(offset)) > 0 }
	offset, ok := process.FreeOffset(o, c.Nodes, claimed)
	if !ok {
		return command + "N"
	}
	return command + strconv.Itoa(offset)
}

// commandWithout returns the user's shell command with the named flags removed. It includes any
// DENGINE_UP_ variables because they may have been set for this one command.
func (c Config) commandWithout(omit ...string) string {
	var assignments string
	for _, variable := range os.Environ() {
		name, value, _ := strings.Cut(variable, "=")
		flag, ok := strings.CutPrefix(name, "DENGINE_UP_")
		if !ok {
			continue
		}
		if slices.Contains(omit, strings.ToLower(strings.ReplaceAll(flag, "_", "-"))) {
			value = "" // overrides the variable if it is exported
		}
		assignments += name + "=" + plan.QuoteShell(value) + " "
	}

	var args []string
	for i := 0; i < len(c.Args); i++ {
		arg := c.Args[i]
		name, _, hasValue := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		if !strings.HasPrefix(arg, "-") || !slices.Contains(omit, name) {
			args = append(args, arg)
		} else if !hasValue && name != "public" { // the only boolean flag that is ever omitted
			i++
		}
	}
	return assignments + c.commandLine(args)
}
