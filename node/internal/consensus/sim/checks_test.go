package sim

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
)

// wantViolation runs steps and checks that want is the first invariant reported as broken.
func wantViolation(t *testing.T, want invariant, steps func(*invariants)) {
	t.Helper()
	var reports []string
	steps(newInvariants(func(report string) { reports = append(reports, report) }))

	if len(reports) == 0 {
		t.Fatalf("no violation was reported, want a violation of %q", want)
	}
	if !strings.Contains(reports[0], string(want)) {
		t.Errorf("first violation reported = %q, want a violation of %q", reports[0], want)
	}
}

// Each case starts with three voters that have applied their initial configuration, and then makes
// one of them misbehave.
func TestSimulatorDetectsRaftSafetyViolations(t *testing.T) {
	t.Parallel()
	voters := func(index uint64, ids ...raft.ServerID) []*raft.Log {
		var c raft.Configuration
		for _, id := range ids {
			c.Servers = append(c.Servers, raft.Server{ID: id})
		}
		return []*raft.Log{{Index: index, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(c)}}
	}
	command := func(index, term uint64) []*raft.Log { return []*raft.Log{{Index: index, Term: term}} }
	commit := func(l *ledger, logs []*raft.Log, members ...*member) {
		for _, m := range members {
			l.stored(m, logs)
		}
		l.applying(members[0], logs[0].Index-1, logs)
	}

	for want, steps := range map[invariant]func(l *ledger, a, b, c *member){
		oneVote: func(l *ledger, a, b, c *member) {
			l.wroteBallot(a, ballot{2, 2, b.id})
			l.wroteBallot(a, ballot{2, 2, c.id})
		},
		voteOnDisk: func(l *ledger, a, b, _ *member) { l.granted(a, b, &raft.RequestVoteRequest{Term: 2}) },
		upToDateCandidate: func(l *ledger, a, b, _ *member) {
			l.wroteBallot(a, ballot{2, 2, b.id})
			l.granted(a, b, &raft.RequestVoteRequest{Term: 2})
		},
		termOnDisk: func(l *ledger, a, _, _ *member) {
			l.wroteBallot(a, ballot{term: 3})
			l.wroteBallot(a, ballot{term: 2})
		},
		oneLeader: func(l *ledger, a, b, _ *member) {
			l.actsAsLeader(a, 1)
			l.actsAsLeader(b, 1)
		},
		electedLeader: func(l *ledger, a, _, _ *member) { l.actsAsLeader(a, 2) },
		leaderCompleteness: func(l *ledger, a, b, c *member) {
			commit(l, command(2, 1), a, b)
			l.actsAsLeader(c, 2)
		},
		logMatching: func(l *ledger, a, _, _ *member) { l.stored(a, command(3, 1)) },
		appendOnDisk: func(l *ledger, a, b, _ *member) {
			l.stored(a, command(2, 1))
			l.acknowledged(a, b, &raft.AppendEntriesRequest{Term: 1, Entries: command(2, 1)})
		},
		majorityOnDisk:    func(l *ledger, a, _, _ *member) { commit(l, command(2, 1), a) },
		committedRetained: func(l *ledger, a, _, _ *member) { l.deleted(a, 1, 1) },
		equalEntries: func(l *ledger, a, b, c *member) {
			commit(l, command(2, 1), a, b)
			commit(l, command(2, 2), c)
		},
		appliedInOrder: func(l *ledger, a, _, _ *member) { l.applying(a, 0, command(2, 1)) },
		equalStates: func(l *ledger, a, _, _ *member) {
			var other kv.Machine
			other.Advance(1, 2)
			l.compare(a, other.View())
		},
		oneChange: func(l *ledger, a, b, _ *member) { commit(l, voters(2, "a", "b", "d"), a, b) },
	} {
		t.Run(string(want), func(t *testing.T) {
			wantViolation(t, want, func(v *invariants) {
				l := v.ledgerFor("cluster")
				members := []*member{l.memberFor("a"), l.memberFor("b"), l.memberFor("c")}
				for _, m := range members {
					l.opened(m, diskContent{ballot: ballot{term: 1}})
					l.loaded(m, new(kv.Machine).View())
				}
				commit(l, voters(1, "a", "b", "c"), members...)

				steps(l, members[0], members[1], members[2])
			})
		})
	}
}

// Each case executes a put and then reports something that is inconsistent with it.
func TestSimulatorDetectsIncorrectReadsAndWrites(t *testing.T) {
	t.Parallel()
	returns := func(err error) func() (engine.Result, error) {
		return func() (engine.Result, error) { return engine.Result{}, err }
	}
	key := query{key: modelPrefix + "a"}

	for want, steps := range map[invariant]func(m *model, w *write, executeAgain func()){
		executedOnce:  func(_ *model, _ *write, executeAgain func()) { executeAgain() },
		correctResult: func(m *model, w *write, _ func()) { _, _ = m.call(w, 0, returns(nil)) },
		correctError: func(m *model, w *write, _ func()) {
			_, _ = m.call(w, 0, returns(consensus.NotApplied(errors.New("no leader"))))
		},
		modelState:  func(m *model, _ *write, _ func()) { m.compare(new(kv.Machine).Items()) },
		freshRead:   func(m *model, _ *write, _ func()) { m.checkRead("a read", m.committed(0), 0, "", key.inModel) },
		correctRead: func(m *model, _ *write, _ func()) { m.checkRead("a read", 1, 1, formatPair(key.key, ""), key.inModel) },
	} {
		t.Run(string(want), func(t *testing.T) {
			wantViolation(t, want, func(v *invariants) {
				m := newModel(v, time.Minute)
				in := &intent{write: new(write), cond: always}
				put := kv.Command{Op: kv.OpPut, Key: []byte(key.key), Value: taggedValue(m.register(in), 0)}
				in.changes = []kv.Change{{Kind: kv.ChangePut, Key: put.Key, Value: put.Value}}

				var machine kv.Machine
				execute := func() {
					e := &kv.Entry{Commands: []kv.Command{put}}
					results := machine.Apply(machine.Index()+1, 1, e, nil)
					v.onCommit(e.Commands, results, &machine)
				}

				execute()
				steps(m, in.write, execute)
			})
		})
	}
}
