package doctor

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/clock"
)

// State hashes can only be compared at the same log index, but members of a busy cluster are never
// at the same index at the same time. We therefore pick an index in the near future and ask each
// member to hash its state when it gets there. The attempt fails if the writes stop early or a
// member has already passed the index. A failed attempt is never reported as a difference.
const (
	maxAttempts = 6

	// initialLookahead is how far into the future the first attempt aims. It doubles on each
	// attempt up to maxLookahead, which must be well below the time that a node will wait for an
	// index.
	firstLead = 100 * time.Millisecond
	maxLead   = 800 * time.Millisecond

	// minHashRate is the slowest hashing speed that we allow for, in bytes per second. It scales
	// the request timeout with the data size.
	slowestHashing = 16 << 20
)

// StateHash is the hash of a member's whole replicated state at a log index.
type StateHash struct {
	Index uint64 `json:"index"`
	Hash  string `json:"hash"`
}

// replica is a member whose state is being compared.
type replica struct {
	response *Response
	node     *admin.Client
	last     StateHash // most recent result; if Hash is empty, Index is the applied index
	isSilent bool
}

// collectHashes fills in State for each member that is serving. Members must respond within
// timeout, plus an allowance for hashing large data sets.
func (a *Responses) askForHashes(ctx context.Context, portOf func(healthcheck.Member) *admin.Client, limit time.Duration) {
	c := clusterOf(*a)
	var replicas []*replica
	for _, m := range c.members {
		if !m.hasData() || !m.Status.Ready {
			continue
		}
		i := slices.IndexFunc(a.Members, func(o Response) bool { return o.Status == m.Status })
		replicas = append(replicas, &replica{response: &a.Members[i], node: portOf(a.Members[i].Member)})
	}

	newest := a.newestStatus()
	hashLimit := limit + time.Duration((newest.Data.Bytes+newest.Dedup.KeyBytes)/slowestHashing)*time.Second

	var index uint64
	var lagging []*replica
	mostCompared := 1
	for attempt := 0; attempt < maxAttempts && mostCompared < len(replicas); attempt++ {
		asked := lagging
		if len(asked) == 0 {
			asked = replicas
			index = indexAhead(ctx, replicas, min(firstLead<<attempt, maxLead), limit)
		}
		askReplicas(ctx, asked, fmt.Sprintf("?hash=true&index=%d", index), hashLimit)

		replicas = slices.DeleteFunc(replicas, func(r *replica) bool { return r.isSilent })
		lagging = laggingBehind(replicas, index)
		if group := mostAtOneIndex(replicas); len(group) > mostCompared {
			mostCompared = len(group)
			a.setStates(group)
		}
	}
}

// setStates records the given replicas' latest hashes and discards any from earlier attempts.
func (a *Responses) setStates(replicas []*replica) {
	for i := range a.Members {
		a.Members[i].State = StateHash{}
	}
	for _, r := range replicas {
		r.response.State = r.last
	}
}

// queryReplicas fetches the replicas' statuses concurrently, skipping any that have already failed.
func askReplicas(ctx context.Context, replicas []*replica, query string, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	var all sync.WaitGroup
	for _, r := range replicas {
		if r.isSilent {
			continue
		}
		all.Go(func() {
			s, err := statusOf(ctx, r.node, query)
			expected := r.response.Status
			r.isSilent = err != nil || s.Cluster != expected.Cluster || s.Member != expected.Member
			r.last = StateHash{s.Applied, s.StateHash}
		})
	}
	all.Wait()
}

// predictIndex estimates the index that the fastest replica will have applied once lookahead has
// elapsed. It first spends the same amount of time measuring the write rate.
func indexAhead(ctx context.Context, replicas []*replica, lead, limit time.Duration) uint64 {
	newest := func() (index uint64) {
		askReplicas(ctx, replicas, "", limit)
		for _, r := range replicas {
			index = max(index, r.last.Index)
		}
		return index
	}

	before := newest()
	clock.Sleep(ctx, lead)
	now := max(before, newest())
	return now + (now - before)
}

// laggingBehind returns the replicas that have yet to reach index and so can still hash it. It
// returns nil unless another replica has already produced a hash for that index.
func laggingBehind(replicas []*replica, index uint64) (lagging []*replica) {
	isReached := false
	for _, r := range replicas {
		hasHash := r.last.Hash != ""
		switch {
		case hasHash && r.last.Index == index:
			isReached = true
		case !hasHash && r.last.Index < index:
			lagging = append(lagging, r)
		}
	}

	if !isReached {
		return nil
	}
	return lagging
}

// largestGroup returns the largest set of replicas whose latest hashes were taken at the same
// index. This may not be the index we requested, because a node can reuse a recent hash.
func mostAtOneIndex(replicas []*replica) (most []*replica) {
	byIndex := make(map[uint64][]*replica)
	for _, r := range replicas {
		if r.last.Hash == "" {
			continue
		}
		group := append(byIndex[r.last.Index], r)
		byIndex[r.last.Index] = group
		if len(group) > len(most) {
			most = group
		}
	}
	return most
}

// checkReplicas looks for members whose state differs from the others' at the same log index.
func (c cluster) checkReplicas() Check {
	out := Check{Name: "replicas"}
	var compared, others []Response
	byHash := make(map[string][]Response)
	for _, m := range c.members {
		if m.State.Hash == "" {
			others = append(others, m)
			continue
		}
		compared = append(compared, m)
		byHash[m.State.Hash] = append(byHash[m.State.Hash], m)
	}

	switch {
	case len(c.members) == 1:
		out.Summary = "only one replica"
		return out
	case len(compared) < 2:
		out.Summary = "not compared: no two serving members reported the same log index"
		return out
	}

	index := compared[0].State.Index
	out.Summary = fmt.Sprintf("%d of %d have the same state at index %d", len(compared), len(c.members), index)
	if len(others) > 0 {
		out.Summary += "; not compared: " + names(others)
	}
	if len(byHash) == 1 {
		return out
	}

	const consequence = "Reads and backups may return incorrect data. The usual cause is faulty memory or a data directory that was restored from a copy."
	const manual = `See "A replica differs" in docs/operating/recovery.md for the full procedure.`
	var groups []string
	for hash, agreeing := range byHash {
		if len(agreeing) > len(compared)/2 {
			differing := slices.DeleteFunc(compared, func(m Response) bool { return m.State.Hash == hash })
			out.addFinding(fmt.Sprintf("the state on %s differs from %s at index %d", names(differing), names(agreeing), index),
				consequence,
				fmt.Sprintf("Replace %s (one member at a time): stop the node, move its data directory aside and restart it with an empty one. %s",
					names(differing), manual))
			return out
		}
		groups = append(groups, "one on "+names(agreeing))
	}

	slices.Sort(groups)
	out.addFinding(fmt.Sprintf("states differ at index %d and none has a majority: %s", index, strings.Join(groups, ", ")),
		consequence,
		`Run "dengine-node backup --format json --out FILE" on each member and compare the files to find the correct state. `+manual)
	return out
}
