package election

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/membership"
	"github.com/hashicorp/raft"
)

func TestRankOrder(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		a, b Rank
		want bool
	}{
		{Rank{ID: "b", Term: 2, Index: 5}, Rank{ID: "a", Term: 1, Index: 9}, true},
		{Rank{ID: "a", Term: 1, Index: 9}, Rank{ID: "b", Term: 2, Index: 5}, false},
		{Rank{ID: "b", Term: 2, Index: 6}, Rank{ID: "a", Term: 2, Index: 5}, true},
		{Rank{ID: "a", Term: 2, Index: 5}, Rank{ID: "b", Term: 2, Index: 5}, true},
		{Rank{ID: "b", Term: 2, Index: 5}, Rank{ID: "a", Term: 2, Index: 5}, false},
		{Rank{ID: "a", Term: 2, Index: 5}, Rank{ID: "a", Term: 2, Index: 5}, false},
		{Rank{ID: "b", Term: 2, Index: 5}, Rank{ID: "a", Term: 2, Index: 5, Restarted: true}, true},
		{Rank{ID: "a", Term: 2, Index: 5, Restarted: true}, Rank{ID: "b", Term: 2, Index: 5}, false},
		{Rank{ID: "a", Term: 2, Index: 6, Restarted: true}, Rank{ID: "b", Term: 2, Index: 5}, true},
	} {
		if got := c.a.precedes(c.b); got != c.want {
			t.Errorf("%v precedes %v = %v, want %v", c.a, c.b, got, c.want)
		}
	}
}

func idAsName(id raft.ServerID) string { return string(id) }

func TestCheckSupport(t *testing.T) {
	t.Parallel()
	self := Rank{ID: "b", Term: 3, Index: 10}
	rank := func(id string, term, index uint64) Rank { return Rank{ID: id, Term: term, Index: index} }
	const goesOn, tooFew, outranked = 0, minRetryPause, electionWait
	for _, c := range []struct {
		name       string
		voters     int
		supporters []Rank
		pause      time.Duration
	}{
		{"no supporter", 3, nil, tooFew},
		{"logs are equal", 3, []Rank{rank("c", 3, 10)}, goesOn},
		{"the other has the smaller id", 3, []Rank{rank("a", 3, 10)}, outranked},
		{"the other has the longer log", 3, []Rank{rank("c", 3, 11)}, outranked},
		{"the other has the later term", 3, []Rank{rank("c", 4, 1)}, outranked},
		{"the other has the shorter log", 3, []Rank{rank("a", 3, 9)}, goesOn},
		{"one supporter of four others", 5, []Rank{rank("c", 3, 10)}, tooFew},
		{"two supporters of four others", 5, []Rank{rank("c", 3, 10), rank("d", 3, 9)}, goesOn},
		{"a third one has a longer log", 5, []Rank{rank("c", 3, 10), rank("d", 3, 9), rank("e", 3, 12)}, outranked},
		{"two voters, no supporter", 2, nil, tooFew},
	} {
		got := checkSupport(self, c.supporters, c.voters, idAsName)
		if got.pause != c.pause || (got.obstacle == "") != (c.pause == goesOn) {
			t.Errorf("%s: got %+v, want a pause of %v, and an obstacle only with a pause", c.name, got, c.pause)
		}
	}
}

// If no voter has a leader, and all can reach each other, exactly one of them may call an election.
// No other voter has a longer log.
func TestExactlyOneMayCampaign(t *testing.T) {
	t.Parallel()
	for seed := range uint64(2000) {
		rnd := rand.New(rand.NewPCG(seed, 7))
		voters := 3 + 2*rnd.IntN(4)
		ranks := make([]Rank, voters-1)
		for i := range ranks {
			ranks[i] = Rank{fmt.Sprint("n", i), 1 + rnd.Uint64N(2), 1 + rnd.Uint64N(3), rnd.IntN(2) == 0}
		}
		var called []Rank
		for i, self := range ranks {
			supporters := slices.Delete(slices.Clone(ranks), i, i+1)
			if checkSupport(self, supporters, voters, idAsName) == (outcome{}) {
				called = append(called, self)
			}
		}
		if len(called) != 1 {
			t.Fatalf("seed %d: of %v, these voters may call an election, want one: %v", seed, ranks, called)
		}
		for _, r := range ranks {
			if r.Term > called[0].Term || (r.Term == called[0].Term && r.Index > called[0].Index) {
				t.Fatalf("seed %d: of %v, %v may call an election, but another voter has a longer log", seed, ranks, called[0])
			}
		}
	}
}

// In any order of messages, no two voters have the promises of a majority at the same time. Each
// voter first promises the election to itself, and promises it to another one only after it has
// withdrawn its own attempt.
func TestPromisesNeverSplit(t *testing.T) {
	t.Parallel()
	for seed := range uint64(5000) {
		rnd := rand.New(rand.NewPCG(seed, 7))
		voters := 3 + 2*rnd.IntN(4)
		nodes := make([]promise, voters-1)
		got := make([]map[int]bool, len(nodes)) // by voter: the voters that have promised it the election
		for i := range nodes {
			got[i] = make(map[int]bool)
		}
		for range 100 {
			from, to := rnd.IntN(len(nodes)), rnd.IntN(len(nodes))
			switch name := fmt.Sprint(to); {
			case from == to && len(got[to]) > 0 && rnd.IntN(4) == 0:
				nodes[to].withdraw(name)
				clear(got[to])
			case (from == to || got[to][to]) && nodes[from].give(name, time.Time{}, time.Hour) == name:
				got[to][from] = true
			}
			var winners []int
			for i := range got {
				if len(got[i]) >= membership.Majority(voters) {
					winners = append(winners, i)
				}
			}
			if len(winners) > 1 {
				t.Fatalf("seed %d: of %d voters, %v all have a majority's promises", seed, voters, winners)
			}
		}
	}
}

func TestPromise(t *testing.T) {
	t.Parallel()
	now := time.Now()
	for _, c := range []struct {
		name         string
		holder       string
		until, heard time.Time
		want         bool
	}{
		{"never given", "", time.Time{}, now, true},
		{"again to the same voter", "b", now.Add(time.Hour), now, true},
		{"to another", "a", now.Add(time.Hour), now, false},
		{"after a leader was heard", "a", now.Add(time.Hour), now.Add(1), true},
		{"when it has expired", "a", now, now, true},
	} {
		p := promise{holder: c.holder, givenAt: now, expiry: c.until}
		if holder := p.give("b", c.heard, time.Hour); (holder == "b") != c.want || !p.heldSince("b").IsZero() != c.want {
			t.Errorf("%s: give to b returned holder %q, want b to hold the promise: %v", c.name, holder, c.want)
		}
	}
}
