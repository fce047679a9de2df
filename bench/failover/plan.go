package main

import (
	"cmp"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/test/cmdline"
	"github.com/dengine/dengine/test/failover"
)

// basePrefix is followed by a commit in the name of the frontend that --base adds.
const basePrefix = "dengine@"

// choose is like cmdline.Choose, but selects everything for "all" and the defaults for an empty list.
func choose[E any](list, defaults string, all []E, name func(E) string) ([]E, error) {
	if list == "all" {
		return all, nil
	}
	return cmdline.Choose(cmp.Or(list, defaults), all, name)
}

func frontendName(f failover.Frontend) string { return f.Name }

// plan returns the setups to compare for each fault.
func plan(o options) (comparisons [][]failover.Setup, err error) {
	faults, err := choose(o.faults, defaultFaults, failover.Faults(), func(f failover.Fault) string { return f.Name })
	if err != nil {
		return nil, fmt.Errorf("--fault: %w", err)
	}
	frontends, err := choose(o.frontends, defaultFrontends, failover.Frontends(), frontendName)
	if err != nil {
		return nil, fmt.Errorf("--front: %w", err)
	}

	if o.base != "" {
		// Use the commit in the name, because a branch can move between runs.
		out, err := exec.Command("git", "rev-parse", "--verify", "--quiet", "--end-of-options", o.base+"^{commit}").Output()
		if err != nil {
			return nil, fmt.Errorf("--base %q: git knows no such commit", o.base)
		}
		name := fmt.Sprintf("%s%.8s", basePrefix, out)
		frontends = append(slices.Clone(frontends), failover.Frontend{Name: name, Description: name})
	}

	for _, fault := range faults {
		var setups []failover.Setup
		for _, frontend := range frontends {
			// The base is built without fault injection.
			if frontend.Supports(fault) && (!isBase(frontend) || !fault.Options.Faults) {
				setups = append(setups, newSetup(o, fault, frontend))
			}
		}
		if len(setups) > 0 {
			comparisons = append(comparisons, setups)
		}
	}

	if len(comparisons) == 0 {
		return nil, errors.New(
			"nothing to measure: other fronts than dengine are measured only with faults that need no help from the nodes")
	}
	return comparisons, nil
}

func isBase(f failover.Frontend) bool { return strings.HasPrefix(f.Name, basePrefix) }

// Plain HAProxy checks each node every 2 s, so it needs up to 4 s to accept a new leader and 6 s to
// drop the old one. With the usual timing, the killed node would be back before then, and the next
// fault would hit a leader that is not receiving the writes yet.
const (
	plainHAProxyDowntime = 5 * time.Second
	plainHAProxySettle   = 7 * time.Second
)

// newSetup returns the setup that measures fault through frontend.
func newSetup(o options, fault failover.Fault, frontend failover.Frontend) failover.Setup {
	settle := failover.SettleTime
	if frontend.Name == "haproxy-plain" {
		settle = plainHAProxySettle
		if slices.Contains([]string{"kill-leader", "kill-bank", "term-leader"}, fault.Name) {
			fault.Duration = plainHAProxyDowntime
		}
	}
	if o.maxDuration > 0 {
		fault.Duration = min(fault.Duration, o.maxDuration)
	}

	return failover.Setup{
		Fault: fault, Frontend: frontend, Attempts: o.kills,
		Load: loadProfile(frontend), Settle: settle, Root: root, FlushDisk: true,
	}
}

// loadProfile returns a load of 400 writes and 100 reads per second.
//
// When its leader fails, etcd takes 7 s to report that a write was dropped. Within a second, every
// client would be blocked on such a write, making the stall appear to last the full 7 s. To avoid
// this, we give etcd more clients that each send less often.
func loadProfile(frontend failover.Frontend) loadgen.Profile {
	const etcdInterval = 10 // seconds between each client's requests
	p := failover.LoadProfile(400, 100)
	if frontend.IsEtcd {
		p.Writers *= etcdInterval
		p.Readers *= etcdInterval
	}
	return p
}
