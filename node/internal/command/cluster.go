package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/network/hostlist"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/server"
)

// standardDataDir is the data directory of the packages.
const standardDataDir = "/var/lib/dengine"

// lookupTimeout is how long a node waits for DNS to learn its name.
const lookupTimeout = 30 * time.Second

// ApplyCluster derives the node's name, the members and the addresses to listen on from text, the
// setting cluster. isDefault reports whether the user has left out a setting such as "raft-listen".
func ApplyCluster(ctx context.Context, text string, node *engine.Config, ports *server.Config, isDefault func(setting string) bool) error {
	listed, err := hostlist.Parse(text)
	if err != nil {
		return err
	}
	hosts := listed
	// With fewer initial members, the loss of one or two disks could bootstrap a second cluster
	// alongside the nodes that have joined since.
	const minInitialMembers = 3
	if all := hostlist.Continued(text); all != nil && len(listed) >= minInitialMembers {
		hosts = all[:max(len(listed), consensus.MaxMembers)]
	}
	var members []consensus.Member
	for _, host := range hosts {
		members = append(members, consensus.Member{
			ID:     hostlist.Name(host),
			Raft:   net.JoinHostPort(host, "9081"),
			HTTP:   net.JoinHostPort(host, "8081"),
			Health: net.JoinHostPort(host, "10001"),
		})
	}
	initialMembers := members[:len(listed)]
	if node.InitialCluster != nil && !slices.Equal(node.InitialCluster, initialMembers) {
		return errors.New("cannot be combined with initial-cluster; remove one of them")
	}
	node.InitialCluster = initialMembers
	node.FutureMembers = members[len(listed):]
	node.DataDir = cmp.Or(node.DataDir, standardDataDir)

	host, err := findOwnHost(ctx, hosts, len(listed), node.ID)
	if err != nil {
		return err
	}
	node.ID = hostlist.Name(host)
	own, _ := node.Member(node.ID)
	return cmp.Or(
		listenAt("raft-listen", &node.RaftListen, own.Raft, isDefault),
		listenAt("http-listen", &ports.Listen, own.HTTP, isDefault),
		listenAt("health-listen", &ports.HealthListen, own.Health, isDefault),
	)
}

// listenAt makes a port listen where other hosts expect it. The default is all of the host's
// addresses, because the node's name may not be in DNS yet, or may be a loopback address in its own
// /etc/hosts. Nodes that share a host keep to their loopback addresses.
func listenAt(setting string, listen *string, advertised string, isDefault func(string) bool) error {
	_, port, _ := net.SplitHostPort(advertised)
	if isDefault(setting) {
		*listen = ":" + port
		if access.IsLoopback(advertised) {
			*listen = advertised
		}
	}
	if !strings.HasSuffix(*listen, ":"+port) {
		return fmt.Errorf("%s is %q, but other hosts expect port %s; to use custom ports, set initial-cluster instead", setting, *listen, port)
	}
	return nil
}

// findOwnHost returns the host that id selects. Without an id, it returns the one with this
// machine's host name, or else with one of its addresses. It waits while DNS lacks one of the first
// listed hosts, which may be this one.
func findOwnHost(ctx context.Context, hosts []string, listed int, id string) (string, error) {
	hostName, _ := os.Hostname() // without a name, the addresses decide
	wanted := cmp.Or(id, hostlist.Name(hostName))
	for _, host := range hosts {
		if strings.EqualFold(wanted, hostlist.Name(host)) || wanted == host {
			return host, nil
		}
	}
	if id != "" {
		return "", fmt.Errorf("id %s is not one of %s; add this host to the list or remove id", id, strings.Join(hosts, ", "))
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	var own []string
	for {
		isResolved := true
		for i, host := range hosts {
			// Only an address of this machine can be bound. The systemd unit forbids listing the
			// interfaces.
			socket, err := new(net.ListenConfig).ListenPacket(ctx, "udp", net.JoinHostPort(host, "0"))
			if err == nil {
				socket.Close()
				own = append(own, host)
			} else if i < listed && errors.As(err, new(*net.DNSError)) {
				isResolved = false
			}
		}
		if own != nil || isResolved || !clock.Sleep(ctx, time.Second) {
			break
		}
	}
	if len(own) != 1 {
		return "", fmt.Errorf("cannot tell which of %s is this node: none is named %q and there is no unique match for this host's addresses; add this host to the list or set id to its entry",
			strings.Join(hosts, ", "), wanted)
	}
	return own[0], nil
}
