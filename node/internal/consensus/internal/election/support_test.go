package election

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/dengine/dengine/test/harness"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

func TestCandidatesAreRankedByLogThenHealthThenID(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		a, b Rank
		want bool
	}{
		{Rank{ID: "b", Term: 2, Index: 5}, Rank{ID: "a", Term: 1, Index: 9}, true},
		{Rank{ID: "a", Term: 1, Index: 9}, Rank{ID: "b", Term: 2, Index: 5}, false},
		{Rank{ID: "b", Term: 2, Index: 6}, Rank{ID: "a", Term: 2, Index: 5}, true},
		{Rank{ID: "a", Term: 2, Index: 5}, Rank{ID: "b", Term: 2, Index: 5}, true},
		{Rank{ID: "b", Term: 2, Index: 5}, Rank{ID: "a", Term: 2, Index: 5}, false},
		{Rank{ID: "a", Term: 2, Index: 5}, Rank{ID: "a", Term: 2, Index: 5}, false},
		{Rank{ID: "b", Term: 2, Index: 5}, Rank{ID: "a", Term: 2, Index: 5, Unready: true}, true},
		{Rank{ID: "a", Term: 2, Index: 5, Unready: true}, Rank{ID: "b", Term: 2, Index: 5}, false},
		{Rank{ID: "a", Term: 2, Index: 6, Unready: true}, Rank{ID: "b", Term: 2, Index: 5}, true},
		{Rank{ID: "b", Unready: true}, Rank{ID: "a", LacksTokens: true}, true},
		{Rank{ID: "a", LacksTokens: true}, Rank{ID: "b", Unready: true}, false},
		{Rank{ID: "b", Index: 1, LacksTokens: true}, Rank{ID: "a"}, true},
		{Rank{ID: "b", DiskStall: time.Second}, Rank{ID: "a", DiskStall: 2 * time.Second}, true},
		{Rank{ID: "a", DiskStall: time.Second}, Rank{ID: "b"}, false},
		{Rank{ID: "b", DiskStall: time.Second}, Rank{ID: "a", Unready: true}, true},
		{Rank{ID: "b", Index: 1, DiskStall: time.Second}, Rank{ID: "a"}, true},
	} {
		if got := tc.a.outranks(tc.b); got != tc.want {
			t.Errorf("(%+v).outranks(%+v) = %v, want %v", tc.a, tc.b, got, tc.want)
		}
	}
}

func idAsName(id raft.ServerID) string { return string(id) }

// fakeNode implements peer.Node for a cluster with fixed membership.
type fakeNode struct {
	peer.Node // nil; the remaining methods are never called
	id        string
	addrs     map[string][]string // keyed by member id
}

func (node fakeNode) Self() membership.Self {
	return membership.Self{Cluster: "c", ID: node.id, Name: node.id}
}
func (node fakeNode) Identity() datadir.Identity                          { return datadir.Identity{Cluster: "c", Key: "key"} }
func (node fakeNode) Admit(membership.Hello, []datadir.Predecessor) error { return nil }
func (node fakeNode) IsMember(membership.Self, string) bool               { return true }
func (node fakeNode) WasRemoved(string) bool                              { return false }
func (node fakeNode) Excludes(string) bool                                { return false }
func (node fakeNode) AddressesOf(id string) []string                      { return node.addrs[id] }
func (node fakeNode) NameOf(id string) string                             { return id }

func openPort(t *testing.T, node fakeNode, timeout time.Duration, handlers *peer.Handlers) *peer.Port {
	t.Helper()
	incarnations, err := peer.OpenIncarnations(filepath.Join(t.TempDir(), peer.IncarnationsFile), node.id)
	if err != nil {
		t.Fatal(err)
	}

	started := make(chan struct{})
	close(started)
	port, err := peer.Listen(peer.Config{
		RaftStarted: started, Handlers: func() *peer.Handlers { return handlers },
		Listen: "127.0.0.1:0", Incarnation: node.id, Node: node, Incarnations: incarnations, Timeout: timeout, Log: zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}

	port.Serve()
	t.Cleanup(func() { port.Close() })
	return port
}

// A behaviour is how a fake voter responds to a SupportRequest.
type behaviour int

const (
	supports behaviour = iota
	refuses            // still has a leader
	fails              // returns an error
	hangs
)

// A voter describes a fake peer. term and index identify its last log entry.
type voter struct {
	id          string
	term, index uint64
	behaviour   behaviour
}

// pollVoters polls fake voters over real connections and returns the supporters.
func pollVoters(t *testing.T, self Rank, others []voter) []Rank {
	t.Helper()
	addrs := make(map[string][]string)
	var ids []string
	count := make(map[behaviour]int)
	for _, v := range others {
		respond := func(membership.Self, SupportRequest) (supportResponse, error) {
			resp := supportResponse{Rank: Rank{Term: v.term, Index: v.index}, Supports: v.behaviour != refuses}
			switch v.behaviour {
			case fails:
				return resp, errors.New("disk is stalled")
			case hangs:
				<-t.Context().Done()
			}
			return resp, nil
		}
		handlers := &peer.Handlers{RPCs: map[string]peer.Handler{SupportRPC.Name: SupportRPC.HandledBy(respond)}}
		port := openPort(t, fakeNode{id: v.id}, harness.WaitTimeout, handlers)
		addrs[v.id] = []string{port.Addr().String()}
		ids = append(ids, v.id)
		count[v.behaviour]++
	}

	// Make the poll wait for every supporter so that the result doesn't depend on timing.
	needed := max(membership.Majority(len(others)+1)-1, count[supports])
	timeout := harness.WaitTimeout
	mustTimeOut := count[hangs] > 0 && count[supports] < needed
	if mustTimeOut {
		timeout = 200 * time.Millisecond
	}
	e := &Elections{cfg: Config{
		Port:         openPort(t, fakeNode{id: self.ID, addrs: addrs}, timeout, nil),
		Tasks:        new(syncs.WaitGroup),
		Transport:    new(transport.Transport),
		PeerProgress: transport.NewPeerProgress(),
	}}

	start := time.Now()
	supporters := e.poll(t.Context(), start, ids, needed, SupportRequest{Rank: self})
	if time.Since(start) >= harness.WaitTimeout {
		t.Error("the pre-election poll waited for a hung voter even though its answer was not needed")
	}
	return supporters
}

// Voters that don't support the election are ignored, both when counting the majority and when
// comparing ranks.
func TestOnlyBestVoterWithMajoritySupportMayCampaign(t *testing.T) {
	t.Parallel()
	self := Rank{ID: "b", Term: 3, Index: 10}
	c10, d9 := voter{"c", 3, 10, supports}, voter{"d", 3, 9, supports}
	silent, failing := voter{"x", 3, 9, hangs}, voter{"y", 3, 9, fails}
	const proceed, tooFew, outranked = 0, minRetryDelay, electionWait

	for _, tc := range []struct {
		name       string
		others     []voter
		retryAfter time.Duration
	}{
		{"no supporters", []voter{silent, failing}, tooFew},
		{"peer has a leader", []voter{{"c", 3, 10, refuses}, failing}, tooFew},
		{"logs are equal", []voter{c10, silent}, proceed},
		{"peer has a smaller id", []voter{{"a", 3, 10, supports}, silent}, outranked},
		{"peer has a longer log", []voter{{"c", 3, 11, supports}, silent}, outranked},
		{"peer has a later term", []voter{{"c", 4, 1, supports}, silent}, outranked},
		{"peer has a shorter log", []voter{{"a", 3, 9, supports}, silent}, proceed},
		{"one supporter out of four peers", []voter{c10, {"d", 3, 9, refuses}, silent, failing}, tooFew},
		{"two supporters out of four peers", []voter{c10, d9, silent, failing}, proceed},
		{"a voter with a longer log has a leader", []voter{c10, d9, {"e", 3, 12, refuses}, silent}, proceed},
		{"a voter with a longer log has no leader", []voter{c10, d9, {"e", 3, 12, supports}, silent}, outranked},
		{"the only other voter is silent", []voter{silent}, tooFew},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			supporters := pollVoters(t, self, tc.others)
			got := checkSupport(self, len(supporters), supporters, len(tc.others)+1, idAsName)

			if got.retryAfter != tc.retryAfter {
				t.Errorf("delay before the next election attempt = %v, want %v (reason: %q)", got.retryAfter, tc.retryAfter, got.reason)
			}
			if allowed, want := got.reason == "", tc.retryAfter == proceed; allowed != want {
				t.Errorf("election allowed = %t, want %t (reason: %q)", allowed, want, got.reason)
			}
		})
	}
}

// When all voters have lost the leader and can reach each other, exactly one may call an election,
// and its log must be at least as long as any other.
func TestExactlyOneVoterMayCampaign(t *testing.T) {
	t.Parallel()
	for seed := range uint64(2000) {
		rnd := rand.New(rand.NewPCG(seed, 7))
		voters := 3 + 2*rnd.IntN(4)
		ranks := make([]Rank, voters-1)
		for i := range ranks {
			ranks[i] = Rank{
				ID: fmt.Sprint("n", i), Term: 1 + rnd.Uint64N(2), Index: 1 + rnd.Uint64N(3), Unready: rnd.IntN(2) == 0,
			}
		}

		var called []Rank
		for i, self := range ranks {
			supporters := slices.Delete(slices.Clone(ranks), i, i+1)
			if checkSupport(self, len(supporters), supporters, voters, idAsName) == (attemptResult{}) {
				called = append(called, self)
			}
		}

		if len(called) != 1 {
			t.Fatalf("seed %d: voters allowed to campaign = %+v, want exactly one of %+v", seed, called, ranks)
		}
		for _, r := range ranks {
			if r.Term > called[0].Term || (r.Term == called[0].Term && r.Index > called[0].Index) {
				t.Fatalf("seed %d: %+v was allowed to campaign even though %+v has a longer log", seed, called[0], r)
			}
		}
	}
}

// A voter keeps waiting for the same candidate as long as that candidate reports that it can still
// win.
func TestVoterAwaitsOneCandidateAtATime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := &Elections{cfg: Config{PeerProgress: transport.NewPeerProgress()}, timeouts: Timeouts{Election: time.Second}}
		for i, step := range []struct {
			after  time.Duration
			voter  string
			mayWin bool
			want   string
		}{
			{0, "a", false, ""},
			{0, "a", true, "a"},
			{0, "b", true, "a"},
			{0, "b", false, "a"},
			{900 * time.Millisecond, "a", true, "a"},
			{900 * time.Millisecond, "b", true, "a"},
			{100 * time.Millisecond, "b", true, "b"},
			{0, "b", false, ""},
		} {
			time.Sleep(step.after)
			e.recordCandidate(Rank{ID: step.voter, MayWin: step.mayWin})
			if got := e.awaitedCandidate(); got != step.want {
				t.Errorf("step %d: the voter is waiting for candidate %q, want %q", i, got, step.want)
			}
		}
	})
}

// After two candidates that can't reach each other split the vote, only the higher-ranked one is
// supported in the next election, regardless of which reported or lost first. A voter with a longer
// log than both doesn't have to wait.
func TestVoterBacksBetterCandidateAfterSplitVote(t *testing.T) {
	t.Parallel()
	better, worse, longest := Rank{ID: "a"}, Rank{ID: "b"}, Rank{ID: "c", Index: 1}
	for _, order := range [][]Rank{{better, worse}, {worse, better}} {
		synctest.Test(t, func(t *testing.T) {
			e := &Elections{cfg: Config{PeerProgress: transport.NewPeerProgress()}, timeouts: Timeouts{Election: time.Second}}
			split := func() {
				for _, mayWin := range []bool{true, false} {
					for _, candidate := range order {
						e.recordCandidate(Rank{ID: candidate.ID, MayWin: mayWin})
					}
				}
			}
			check := func(when string, voter Rank, want bool) {
				t.Helper()
				if got := !e.prefersOtherCandidate(voter); got != want {
					t.Errorf("%s: voter's support for candidate %s = %t, want %t (%s asked first)", when, voter.ID, got, want, order[0].ID)
				}
			}

			split()
			check("after a split vote", better, true)
			check("after a split vote", worse, false)
			check("after a split vote", longest, true)

			time.Sleep(time.Second)
			check("after the election timeout", worse, true)

			split()
			e.forgetCandidate(better.ID)
			check("after the better candidate crashed", worse, true)

			split()
			e.recordCandidate(Rank{ID: better.ID, Unready: true})
			check("while the better candidate is stopping", worse, true)
		})
	}
}
