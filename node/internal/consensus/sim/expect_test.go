package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
)

// Limits for the default settings, on a fast network with fast disks.
const (
	// leaderLimit is the time within which a majority that has just started has a leader. It is
	// longer than raft's own timer, which takes up to four heartbeat timeouts.
	leaderLimit = 4*time.Second + 500*ms
	// askPause is the longest pause between two requests of a node that wants to join, or that wants
	// to know whether it was removed.
	askPause = time.Second
	// checkPause is the time between two checks of the members.
	checkPause = 250 * ms
	// joinLimit is the time within which an empty node becomes a voter, if the cluster has a leader.
	// After the node's request, there are up to three changes: its admission, the removal of the member
	// that it replaces, and its promotion.
	joinLimit = askPause + 3*checkPause
	// spreadLimit is the time within which all members apply a committed entry. raft sends the commit
	// index after at most 200 ms.
	spreadLimit = 300 * ms
	// catchUpLimit is the time within which a member that has just started has the leader's state. The
	// leader finds it with the next heartbeat, which raft sends after at most 400 ms.
	catchUpLimit = 400*ms + spreadLimit
	// quietTime is how long a scenario watches for something that must not happen. All timeouts of an
	// election end twice in this time.
	quietTime = 2 * leaderLimit
)

// runOnEachStore runs a scenario once for each log store.
func runOnEachStore(t *testing.T, s setup, scenario func(*cluster)) {
	for _, store := range consensus.LogStores() {
		withStore := s
		withStore.tune = func(cfg *engine.Config) {
			if s.tune != nil {
				s.tune(cfg)
			}
			cfg.LogStore = consensus.LogStore(store)
		}
		run(t, store, withStore, scenario)
	}
}

// changeContext returns the context for a change of the members, which would otherwise wait for a leader
// for ever.
func (c *cluster) changeContext() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), slowLimit)
	c.t.Cleanup(cancel)
	return ctx
}

// wipe kills the nodes of some hosts, and deletes their data directories.
func (c *cluster) wipe(hosts ...int) {
	c.kill(hosts...)
	for _, i := range hosts {
		c.empty(i)
	}
}

// listing returns the entry for a name in the members that the node on a host reports.
func (c *cluster) listing(host int, id string) (m healthcheck.Member, isListed bool) {
	members := c.node(host).Group.Report().Members
	i := slices.IndexFunc(members, func(m healthcheck.Member) bool { return m.ID == id })
	if i < 0 {
		return m, false
	}
	return members[i], true
}

// awaitVoter waits until the node on a host is ready, and all running nodes list its data directory as a
// voter.
func (c *cluster) awaitVoter(limit time.Duration, host int) {
	c.t.Helper()
	c.await(limit, "all nodes to list "+name(host)+" as a voter that is ready", func() bool {
		own := c.node(host).Group.Report()
		return own.Ready && !slices.ContainsFunc(c.running(), func(i int) bool {
			m, _ := c.listing(i, own.ID)
			return !m.Voter || m.Member != own.Member
		})
	})
}

// awaitReason waits until the reason that a node reports contains all texts.
func (c *cluster) awaitReason(limit time.Duration, host int, texts ...string) {
	c.t.Helper()
	c.await(limit, fmt.Sprintf("%s to report %q", name(host), texts), func() bool {
		return containsAll(c.node(host).Group.Report().Reason, texts...)
	})
}

func containsAll(text string, parts ...string) bool {
	return !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(text, part) })
}

// awaitEqualStates waits until all running nodes have the same state, byte for byte.
func (c *cluster) awaitEqualStates(limit time.Duration) {
	c.t.Helper()
	c.await(limit, "the same state on all nodes", func() bool {
		states := make(map[string]bool)
		for _, i := range c.running() {
			c.check(c.node(i).Err())
			states[fmt.Sprint(c.node(i).StateHash())] = true
		}
		return len(states) == 1
	})
}

// mustNotHappen ends the test if happens returns true within quietTime.
func (c *cluster) mustNotHappen(what string, happens func() bool) {
	c.t.Helper()
	for end := time.Now().Add(quietTime); time.Now().Before(end); time.Sleep(50 * ms) {
		if happens() {
			c.t.Fatal(what)
		}
	}
}

// putKeys writes the value "v" to so many keys, from "key0" on.
func (c *cluster) putKeys(host, count int) {
	c.t.Helper()
	for i := range count {
		c.put(host, fmt.Sprint("key", i), []byte("v"))
	}
}

// wantValue checks the value that a linearizable read at a node returns.
func (c *cluster) wantValue(host int, key, want string) {
	c.t.Helper()
	got, err := c.node(host).Get(context.Background(), []byte(key), engine.ReadOptions{Level: engine.Linearizable})
	if err != nil || string(got.Value) != want {
		c.t.Errorf("%s at %s = %q (error %v), want %q", key, name(host), got.Value, err, want)
	}
}

// wantError checks that err wraps target, and that its text contains all texts.
func (c *cluster) wantError(err, target error, texts ...string) {
	c.t.Helper()
	if !errors.Is(err, target) || !containsAll(err.Error(), texts...) {
		c.t.Errorf("error = %v, want %q with %q", err, target, texts)
	}
}
