package doctor

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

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
	initialLookahead = 100 * time.Millisecond
	maxLookahead     = 800 * time.Millisecond

	// minHashRate is the slowest hashing speed that we allow for, in bytes per second. It scales
	// the request timeout with the data size.
	minHashRate = 16 << 20
)

// StateHash is the hash of a member's whole replicated state at a log index.
type StateHash struct {
	Index uint64 `json:"index"`
	Hash  string `json:"hash"`
}

// replica is a member whose state is being compared.
type replica struct {
	response *Response
	last     StateHash // most recent result; if Hash is empty, Index is the applied index
	failed   bool
}

// collectHashes fills in State for each member that is serving. Members must respond within
// timeout, plus an allowance for hashing large data sets.
func (rs *Responses) collectHashes(ctx context.Context, timeout time.Duration) {
	c := newCluster(*rs)
	var replicas []*replica
	for _, m := range c.members {
		if !m.hasData() || !m.Status.Ready {
			continue
		}
		i := slices.IndexFunc(rs.Members, func(o Response) bool { return o.Status == m.Status })
		replicas = append(replicas, &replica{response: &rs.Members[i]})
	}

	newest := rs.newestStatus()
	hashTimeout := timeout + time.Duration((newest.Data.Bytes+newest.Dedup.KeyBytes)/minHashRate)*time.Second

	var index uint64
	var lagging []*replica
	maxCompared := 1
	for attempt := 0; attempt < maxAttempts && maxCompared < len(replicas); attempt++ {
		targets := lagging
		if len(targets) == 0 {
			targets = replicas
			index = predictIndex(ctx, replicas, min(initialLookahead<<attempt, maxLookahead), timeout)
		}
		queryReplicas(ctx, targets, fmt.Sprintf("?hash=true&index=%d", index), hashTimeout)

		replicas = slices.DeleteFunc(replicas, func(r *replica) bool { return r.failed })
		lagging = laggingBehind(replicas, index)
		if group := largestGroup(replicas); len(group) > maxCompared {
			maxCompared = len(group)
			rs.setStates(group)
		}
	}
}

// setStates records the given replicas' latest hashes and discards any from earlier attempts.
func (rs *Responses) setStates(replicas []*replica) {
	for i := range rs.Members {
		rs.Members[i].State = StateHash{}
	}
	for _, r := range replicas {
		r.response.State = r.last
	}
}

// queryReplicas fetches the replicas' statuses concurrently, skipping any that have already failed.
func queryReplicas(ctx context.Context, replicas []*replica, query string, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	var wg sync.WaitGroup
	for _, r := range replicas {
		if r.failed {
			continue
		}
		wg.Go(func() {
			s, err := fetchStatus(ctx, r.response.node, query)
			expected := r.response.Status
			r.failed = err != nil || s.Cluster != expected.Cluster || s.Member != expected.Member
			r.last = StateHash{s.Applied, s.StateHash}
		})
	}
	wg.Wait()
}

// predictIndex estimates the index that the fastest replica will have applied once lookahead has
// elapsed. It first spends the same amount of time measuring the write rate.
func predictIndex(ctx context.Context, replicas []*replica, lookahead, timeout time.Duration) uint64 {
	newest := func() (index uint64) {
		queryReplicas(ctx, replicas, "", timeout)
		for _, r := range replicas {
			index = max(index, r.last.Index)
		}
		return index
	}

	before := newest()
	clock.Sleep(ctx, lookahead)
	after := max(before, newest())
	return after + (after - before)
}

// laggingBehind returns the replicas that have yet to reach index and so can still hash it. It
// returns nil unless another replica has already produced a hash for that index.
func laggingBehind(replicas []*replica, index uint64) (lagging []*replica) {
	reached := false
	for _, r := range replicas {
		hasHash := r.last.Hash != ""
		switch {
		case hasHash && r.last.Index == index:
			reached = true
		case !hasHash && r.last.Index < index:
			lagging = append(lagging, r)
		}
	}

	if !reached {
		return nil
	}
	return lagging
}

// largestGroup returns the largest set of replicas whose latest hashes were taken at the same
// index. This may not be the index we requested, because a node can reuse a recent hash.
func largestGroup(replicas []*replica) (largest []*replica) {
	byIndex := make(map[uint64][]*replica)
	for _, r := range replicas {
		if r.last.Hash == "" {
			continue
		}
		group := append(byIndex[r.last.Index], r)
		byIndex[r.last.Index] = group
		if len(group) > len(largest) {
			largest = group
		}
	}
	return largest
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
		out.Summary += "; not compared: " + joinNames(others)
	}
	if len(byHash) == 1 {
		return out
	}

	const consequence = "Reads and backups may return incorrect data. The usual cause is faulty memory or a data directory that was restored from a copy."
	const seeDocs = `See "A replica differs" in docs/operating/troubleshooting.md for the full procedure.`
	var groups []string
	for hash, agreeing := range byHash {
		if len(agreeing) > len(compared)/2 {
			differing := slices.DeleteFunc(compared, func(m Response) bool { return m.State.Hash == hash })
			out.addFinding(fmt.Sprintf("the state on %s differs from %s at index %d", joinNames(differing), joinNames(agreeing), index),
				consequence,
				fmt.Sprintf("Replace %s (one member at a time): stop the node, move its data directory aside and restart it with an empty one. %s",
					joinNames(differing), seeDocs))
			return out
		}
		groups = append(groups, "one on "+joinNames(agreeing))
	}

	slices.Sort(groups)
	out.addFinding(fmt.Sprintf("states differ at index %d and none has a majority: %s", index, strings.Join(groups, ", ")),
		consequence,
		`Run "dengine-node backup --format json --out FILE" on each member and compare the files to find the correct state. `+seeDocs)
	return out
}
