package sim

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
)

// The invariants of what clients are promised.
const (
	executedOnce     invariant = "a write is executed at most once"
	truthfulResult   invariant = "an acknowledged write was executed, with the result that its client got"
	truthfulError    invariant = "an error states the outcome, and a write that was not applied never is"
	judgedCorrectly  invariant = "a write changes keys exactly if its condition holds"
	serializable     invariant = "what a transaction has read is unchanged when it commits"
	modelState       invariant = "the keys are the result of the executed writes"
	growingRevisions invariant = "each write has a higher revision than all before"
	expiresInTime    invariant = "a key lasts for its TTL, and then expires"
	freshRead        invariant = "a read sees all writes that its consistency promises"
	confirmedRead    invariant = "another node confirms a linearizable read after it has begun"
	truthfulRead     invariant = "a read returns the state at its index"
)

// modelPrefix begins the keys that the model knows.
const modelPrefix = "m/"

// item is the value of a key in the model.
type item struct {
	value       string
	rev, writes uint64
	deadline    uint64    // on the cluster clock; 0: the key does not expire
	notBefore   time.Time // the earliest moment at which it may expire
}

func (it item) String() string {
	return fmt.Sprintf("%.20q (revision %d, %d writes, deadline %d)", it.value, it.rev, it.writes, it.deadline)
}

// keys is a state of the model.
type keys map[string]item

// sorted returns the keys with a prefix.
func (k keys) sorted(prefix string) (sorted []string) {
	for key := range k {
		if strings.HasPrefix(key, prefix) {
			sorted = append(sorted, key)
		}
	}
	slices.Sort(sorted)
	return sorted
}

// change executes a change of a write that a client began at a moment. It returns false if the change
// adds to a value that is no number.
func (k keys) change(c kv.Change, rev, now uint64, began time.Time) bool {
	key := string(c.Key)
	old, found := k[key]
	next := item{value: string(c.Value), rev: rev, writes: old.writes + 1}
	if c.TTL != 0 {
		next.deadline = now + c.TTL
		next.notBefore = began.Add(time.Duration(c.TTL))
	}
	switch c.Kind {
	case kv.ChangePut:
		k[key] = next
	case kv.ChangeDelete:
		delete(k, key)
	case kv.ChangeDeletePrefix:
		maps.DeleteFunc(k, func(other string, _ item) bool { return strings.HasPrefix(other, key) })
	case kv.ChangeTouch:
		if found {
			k[key] = item{old.value, old.rev, old.writes, next.deadline, next.notBefore}
		}
	case kv.ChangeAdd:
		number, err := strconv.ParseInt(old.value, 10, 64)
		if found && err != nil {
			return false
		}
		k[key] = item{fmt.Sprint(number + c.Delta), rev, next.writes, old.deadline, old.notBefore}
	}
	return true
}

// write is what a client wants to be executed once, however often it sends it.
type write struct {
	began      time.Time
	results    []kv.Result // of its executions: one, unless the cluster has forgotten its idempotency key
	executedAt uint64      // when it was last executed, on the cluster clock
	isInDoubt  bool        // a call has ended otherwise than with ErrNotApplied
	isRefused  bool        // all calls have ended with ErrNotApplied
}

// intent is what a write asks for. Each run of an optimistic transaction has one of its own.
type intent struct {
	write   *write
	holds   func(keys) bool // the condition, or that the keys are as the transaction has read them
	changes []kv.Change
}

// A command names its intent by a tag: at the beginning of the value of its first change, or, in a
// deletion, as a revision in its condition. No key ever has such a revision.
const firstTag = 1 << 40

// tagged returns a value that begins with a tag, and is no number.
func tagged(tag uint64, padding int) []byte {
	return fmt.Appendf(nil, "#%d %s", tag, strings.Repeat(".", padding))
}

func tagOf(c *kv.Command) uint64 {
	value := c.Value
	switch {
	case c.Op == kv.OpDelete && len(c.Cond.Revs) > 0:
		return c.Cond.Revs[0]
	case c.Op == kv.OpTxn && len(c.Txn.Changes) > 0:
		value = c.Txn.Changes[0].Value
	}
	digits, _, _ := bytes.Cut(bytes.TrimPrefix(value, []byte("#")), []byte(" "))
	tag, _ := strconv.ParseUint(string(digits), 10, 64) // 0 for the writes of other clients
	return tag
}

// commitTime is when an index was first applied.
type commitTime struct {
	index uint64
	at    time.Time
}

// model executes what clients have asked for on a plain map, in the order of the committed log. So it
// knows the right response to each request, without a search for an order. It shares no code with the
// state machine, and takes only the revisions and the cluster clock from there.
type model struct {
	invariants *invariants // its lock guards the model
	keyWindow  uint64      // how long the cluster must remember an idempotency key
	intents    map[uint64]*intent
	tags       uint64
	present    keys
	states     map[uint64]keys // by index; they never change
	commits    []commitTime
	rev, now   uint64
	counts     map[string]int // for the coverage
}

// newModel returns a model that follows the log from now on.
func newModel(v *invariants, keyWindow time.Duration) *model {
	m := &model{
		invariants: v,
		keyWindow:  uint64(keyWindow),
		intents:    make(map[uint64]*intent),
		present:    make(keys),
		states:     make(map[uint64]keys),
		counts:     make(map[string]int),
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.model = m
	return m
}

// locked calls f with the lock of the model.
func (m *model) locked(f func()) {
	m.invariants.mu.Lock()
	defer m.invariants.mu.Unlock()
	f()
}

// register returns the tag of an intent. The caller may complete the intent until it sends the write.
func (m *model) register(in *intent) (tag uint64) {
	m.locked(func() {
		tag = firstTag + m.tags
		m.tags++
		m.intents[tag] = in
	})
	return tag
}

// commit executes a committed entry. results and actual are those of the state machine. The caller
// holds the lock.
func (m *model) commit(commands []kv.Command, results []kv.Result, actual kv.Items) {
	if actual.Now() < m.now {
		m.invariants.broken(expiresInTime, "entry %d sets the cluster clock back", actual.Index())
	}
	m.now = actual.Now()
	m.present = maps.Clone(m.present)
	for key, it := range m.present {
		if it.deadline == 0 || it.deadline > m.now {
			continue
		}
		delete(m.present, key)
		m.counts["keys that expired"]++
		if early := time.Until(it.notBefore); early > 0 {
			m.invariants.broken(expiresInTime, "entry %d removes %s at least %v too early", actual.Index(), key, early)
		}
	}
	for i := range commands {
		if in := m.intents[tagOf(&commands[i])]; in != nil {
			m.execute(in, &commands[i], results[i])
		}
	}
	m.compare(actual)
	m.states[actual.Index()] = m.present
	m.commits = append(m.commits, commitTime{actual.Index(), time.Now()})
}

// execute executes a write, unless the state machine has rejected it or has recognised a retry.
func (m *model) execute(in *intent, c *kv.Command, res kv.Result) {
	broken := m.invariants.broken
	isJudged := res.Status == kv.StatusOK || res.Status == kv.StatusPrecondition || res.Status == kv.StatusNotANumber
	if res.Replayed || !isJudged {
		m.counts["commands that were rejected, or recognised as retries"]++
		return
	}
	if res.Status != kv.StatusNotANumber { // its error says that the write was not applied
		mayBeForgotten := len(c.ID.Key) > 0 && c.ID.Sequence == 0 && m.now-in.write.executedAt >= m.keyWindow
		if len(in.write.results) > 0 && !mayBeForgotten {
			broken(executedOnce, "entries %d and %d execute write %d", in.write.results[0].Index, res.Index, tagOf(c))
		}
		if in.write.isRefused {
			broken(truthfulError, "entry %d executes write %d, which was refused", res.Index, tagOf(c))
		}
		in.write.results = append(in.write.results, res)
		in.write.executedAt = m.now
	}
	m.counts["writes that the model executed"]++
	want := kv.StatusOK
	next := maps.Clone(m.present)
	for i, change := range in.changes {
		if !next.change(change, res.Rev+uint64(i), m.now, in.write.began) {
			want = kv.StatusNotANumber
		}
	}
	if !in.holds(m.present) {
		want = kv.StatusPrecondition
	}
	switch {
	case want == kv.StatusPrecondition && c.Op == kv.OpTxn && c.Txn.IsOptimistic:
		broken(serializable, "entry %d commits transaction %d after a change of what it has read", res.Index, tagOf(c))
	case want != res.Status:
		broken(judgedCorrectly, "write %d in entry %d has status %d, want %d", tagOf(c), res.Index, res.Status, want)
	case want == kv.StatusOK:
		if res.Rev <= m.rev {
			broken(growingRevisions, "write %d in entry %d has revision %d after revision %d", tagOf(c), res.Index, res.Rev, m.rev)
		}
		m.rev = res.Rev + uint64(len(in.changes)-1)
		m.present = next
	}
}

// compare checks that the state machine has the keys of the model.
func (m *model) compare(actual kv.Items) {
	count := 0
	for key, it := range actual.All(modelPrefix, "") {
		count++
		want := m.present[key]
		if got := (item{string(it.Value), it.Rev, it.Writes, it.Deadline, want.notBefore}); got != want {
			m.invariants.broken(modelState, "after entry %d, %s is %v, want %v", actual.Index(), key, got, want)
		}
	}
	if count != len(m.present) {
		m.invariants.broken(modelState, "after entry %d, there are %d keys, want %v", actual.Index(), count, m.present.sorted(""))
	}
}

// call makes one call for a write, and checks its outcome.
func (m *model) call(w *write, host int, send func() (engine.Result, error)) (res engine.Result, err error) {
	m.locked(func() { w.isRefused = false })
	res, err = send()
	m.locked(func() {
		broken := m.invariants.broken
		isNotApplied := errors.Is(err, consensus.ErrNotApplied)
		w.isInDoubt = w.isInDoubt || !isNotApplied
		w.isRefused = !w.isInDoubt
		switch {
		case err != nil && isNotApplied == errors.Is(err, consensus.ErrUnknown):
			broken(truthfulError, "%s returns %q", name(host), err)
		case w.isRefused && len(w.results) > 0:
			broken(truthfulError, "%s returns %q for a write that entry %d has executed", name(host), err, w.results[0].Index)
		case err == nil && !slices.ContainsFunc(w.results, func(want kv.Result) bool { return isSameResult(res, want) }):
			broken(truthfulResult, "%s returns %+v, and the results in the log are %+v", name(host), res, w.results)
		}
	})
	return res, err
}

func isSameResult(got engine.Result, want kv.Result) bool {
	return got.Index == want.Index && uint64(got.ETag) == want.Rev && got.Writes == want.Writes &&
		got.Failed == (want.Status == kv.StatusPrecondition) && got.Found == want.Found && got.Response == want.Response
}

// committed returns the last index that any node had applied longer ago than age, or by now if age is 0.
// Another client may have seen that index, even if its write was not acknowledged yet.
func (m *model) committed(age time.Duration) (index uint64) {
	m.locked(func() {
		for _, c := range slices.Backward(m.commits) {
			if age == 0 || time.Since(c.at) > age {
				index = c.index
				return
			}
		}
	})
	return index
}

// latest returns the present keys, which the caller must not change.
func (m *model) latest() (k keys) {
	m.locked(func() { k = m.present })
	return k
}

// checkRead checks a read that has returned got from the state at an index, which had to be at least
// oldest. expect returns what the read finds in a state.
func (m *model) checkRead(what string, oldest, index uint64, got string, expect func(keys) string) {
	m.locked(func() {
		m.counts["reads that the model checked"]++
		if index < oldest {
			m.invariants.broken(freshRead, "%s has seen entry %d, and must see entry %d", what, index, oldest)
		}
		if want := expect(m.states[index]); got != want {
			m.invariants.broken(truthfulRead, "%s returns %q at entry %d, want %q", what, got, index, want)
		}
	})
}
