package election

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/membership"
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
		if got := c.a.before(c.b); got != c.want {
			t.Errorf("%v before %v: %v", c.a, c.b, got)
		}
	}
}

func TestMayCampaign(t *testing.T) {
	t.Parallel()
	self := Rank{ID: "b", Term: 3, Index: 10}
	ballotOf := func(id string, term, index uint64, supports bool) ballot {
		return ballot{voter: id, opinion: opinion{Rank: Rank{ID: id, Term: term, Index: index}, Supports: supports}}
	}
	lost := ballot{voter: "x", opinion: opinion{Supports: true}, err: fmt.Errorf("no answer")}
	for _, c := range []struct {
		name       string
		voters     int
		ballots    []ballot
		ok, better bool
	}{
		{"no answers", 3, nil, false, false},
		{"the other voter does not answer", 3, []ballot{lost}, false, false},
		{"the other has a leader", 3, []ballot{ballotOf("c", 3, 10, false)}, false, false},
		{"the other has no leader, logs are equal", 3, []ballot{ballotOf("c", 3, 10, true)}, true, false},
		{"the other has no leader and the smaller id", 3, []ballot{ballotOf("a", 3, 10, true)}, false, true},
		{"the other has the longer log", 3, []ballot{ballotOf("c", 3, 11, true)}, false, true},
		{"the other has the later term", 3, []ballot{ballotOf("c", 4, 1, true)}, false, true},
		{"the other has the shorter log", 3, []ballot{ballotOf("a", 3, 9, true)}, true, false},
		{"one supporter of four others", 5, []ballot{ballotOf("c", 3, 10, true), ballotOf("d", 3, 9, false), lost}, false, false},
		{"two supporters of four others", 5, []ballot{ballotOf("c", 3, 10, true), ballotOf("d", 3, 9, true), lost}, true, false},
		{"a voter with a longer log has a leader", 5, []ballot{ballotOf("c", 3, 10, true), ballotOf("d", 3, 9, true), ballotOf("e", 3, 12, false)}, true, false},
		{"a voter with a longer log has no leader", 5, []ballot{ballotOf("c", 3, 10, true), ballotOf("d", 3, 9, true), ballotOf("e", 3, 12, true)}, false, true},
		{"two voters, no answers", 2, nil, false, false},
	} {
		a := mayCampaign(self, c.voters, c.ballots)
		if (a.pause == betterCandidateWait) != c.better || (a.why == "") != c.ok {
			t.Errorf("%s: %+v, want %v %v", c.name, a, c.ok, c.better)
		}
	}
}

// If no voter has a leader, and all can reach each other, exactly one of them may call an election. No other voter has a
// longer log.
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
			var ballots []ballot
			for j, other := range ranks {
				if j != i {
					ballots = append(ballots, ballot{voter: other.ID, opinion: opinion{Rank: other, Supports: true}})
				}
			}
			if mayCampaign(self, voters, ballots) == (attempt{}) {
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

// In any order of messages, no two voters have the promises of a majority at the same time. Each voter first promises the
// election to itself, and promises it to another one only after it has withdrawn its own attempt.
func TestPromisesNeverSplit(t *testing.T) {
	t.Parallel()
	for seed := range uint64(5000) {
		rnd := rand.New(rand.NewPCG(seed, 7))
		voters := 3 + 2*rnd.IntN(4)
		nodes := make([]promises, voters-1)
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
		p := promises{to: c.holder, given: now, until: c.until}
		if holder := p.give("b", c.heard, time.Hour); (holder == "b") != c.want || !p.madeTo("b").IsZero() != c.want {
			t.Errorf("%s: %q has the promise", c.name, holder)
		}
	}
}
