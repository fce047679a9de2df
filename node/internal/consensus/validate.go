package consensus

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/input"
)

// Validate returns an error that names the first setting that cannot be used, its value and the
// limit.
func (c Config) Validate() error {
	if c.WriteTimeout == 0 {
		return errors.New("the settings lack the defaults: start from DefaultConfig")
	}
	c = c.WithDefaults()
	if err := c.validateNames(); err != nil {
		return err
	}
	const day = 24 * time.Hour
	for _, f := range []struct {
		name               string
		value, least, most time.Duration
	}{
		{"heartbeat timeout", c.HeartbeatTimeout, 5 * time.Millisecond, day},
		{"disk timeout", c.DiskTimeout, 10 * time.Millisecond, day},
		{"idempotency window", c.IdempotencyWindow, 100 * time.Millisecond, 30 * day},
	} {
		if f.value < f.least || f.value > f.most {
			return fmt.Errorf("%s is %v: must be %v to %v", f.name, f.value, f.least, f.most)
		}
	}
	if c.MaxValueBytes < 1 || c.MaxValueBytes > maxValueBytes {
		return fmt.Errorf("max value bytes is %d: must be 1 to %d", c.MaxValueBytes, maxValueBytes)
	}
	if c.MaxDataBytes < 0 {
		return fmt.Errorf("max data bytes is %d: must be positive, or 0 for the default", c.MaxDataBytes)
	}
	if err := c.validateMembers(); err != nil {
		return err
	}
	return input.CheckListen("raft", c.RaftListen)
}

func (c Config) validateNames() error {
	if c.ID == "" {
		return errors.New("id is missing: set cluster, or id and initial-cluster")
	}
	if err := input.CheckName(c.ID); err != nil {
		return fmt.Errorf("id: %w", err)
	}
	if c.DataDir == "" {
		return errors.New("data dir is missing")
	}
	if stores := LogStores(); c.LogStore != "" && !slices.Contains(stores, string(c.LogStore)) {
		return fmt.Errorf("log store %q: want %s, or nothing for the one that the data dir has", c.LogStore, strings.Join(stores, " or "))
	}
	if s := c.InitialClusterState; s != "" && s != StateNew && s != StateExisting {
		return fmt.Errorf("initial cluster state %q: want %s or %s", s, StateNew, StateExisting)
	}
	return nil
}

// maxValueBytes is the highest limit for values. Entries of this size still reach other nodes in
// time, and are well below the maximum of raft-wal, 64 MiB.
const maxValueBytes = 32 << 20

func (c Config) validateMembers() error {
	if n := len(c.InitialCluster); n == 0 || n > membership.MaxMembers {
		return fmt.Errorf("initial cluster has %d members: must be 1 to %d", n, membership.MaxMembers)
	}
	seen := make(map[string]string) // addresses and ids, each with the member that has it
	for _, m := range c.InitialCluster {
		if err := input.CheckName(m.ID); err != nil {
			return fmt.Errorf("initial cluster: %w", err)
		}
		if _, twice := seen["id "+m.ID]; twice {
			return fmt.Errorf("initial cluster: id %s is given twice: each node needs its own name, which for a host is the first label", m.ID)
		}
		seen["id "+m.ID] = m.ID
		for _, f := range []struct{ what, addr string }{{"raft", m.Raft}, {"http", m.HTTP}, {"health", m.Health}} {
			if f.addr == "" && f.what != "raft" {
				continue
			}
			if _, port, err := net.SplitHostPort(f.addr); err != nil || port == "" || port == "0" {
				return fmt.Errorf("initial cluster: member %s: %s address %q: want host:port, as other hosts reach it", m.ID, f.what, f.addr)
			}
			if other, twice := seen[f.addr]; twice {
				return fmt.Errorf("initial cluster: %s address %q of member %s is also one of member %s", f.what, f.addr, m.ID, other)
			}
			seen[f.addr] = m.ID
		}
	}
	if _, listed := c.Member(c.ID); !listed {
		return fmt.Errorf("initial cluster does not name this node, %s", c.ID)
	}
	return nil
}
