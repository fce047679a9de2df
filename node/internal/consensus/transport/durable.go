package transport

import (
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/membership"
	"github.com/hashicorp/raft"
)

// awaitDurable blocks until this leader's disk has the entries that a peer has acknowledged. That
// wait shows by how much the peer's disk is faster. If a majority is faster by the disk timeout,
// another leader would help, and awaitDurable calls Config.OnSlowerThanMajority.
func (t *Transport) awaitDurable(peer raft.ServerID, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, cancel <-chan struct{}) error {
	began := clock.Now()
	err := t.cfg.Log.AwaitDurable(req, resp, cancel)
	if err != nil || t.cfg.DiskTimeout == 0 || time.Since(began) < t.cfg.DiskTimeout {
		return err
	}
	t.fasterAt.Store(peer, clock.Now())
	voters := 0
	faster := 0
	for _, s := range t.raft.Load().GetConfiguration().Configuration().Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if at, wasFaster := t.fasterAt.Load(s.ID); wasFaster && at.(time.Time).After(began) {
			faster++
		}
	}
	if faster >= membership.Majority(voters) {
		t.cfg.OnSlowerThanMajority()
	}
	return nil
}
