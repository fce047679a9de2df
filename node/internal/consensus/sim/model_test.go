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

// Invariants that describe the guarantees made to clients.
const (
	executedOnce     invariant = "a write is executed at most once"
	truthfulResult   invariant = "an acknowledged write was executed and returned the correct result"
	truthfulError    invariant = "an error states the outcome, and a rejected write is never applied"
	judgedCorrectly  invariant = "a write takes effect if and only if its condition holds"
	serializable     invariant = "a transaction's reads are still valid when it commits"
	modelState       invariant = "the stored keys reflect the executed writes"
	growingRevisions invariant = "each write has a higher revision than all earlier writes"
	expiresInTime    invariant = "a key expires after its TTL and no sooner"
	freshRead        invariant = "a read sees all writes that its consistency level guarantees"
	confirmedRead    invariant = "another node confirms a linearizable read after it starts"
	truthfulRead     invariant = "a read returns the state at its index"
)

// modelPrefix is the prefix of all keys tracked by the model.
const modelPrefix = "m/"

// item is the value of a key in the model.
type item struct {
	value       string
	rev, writes uint64
	deadline    uint64    // in cluster time; zero if the key never expires
	notBefore   time.Time // earliest time at which the key may expire
}

func (it item) String() string {
	return fmt.Sprintf("%.20q (revision %d, %d writes, deadline %d)", it.value, it.rev, it.writes, it.deadline)
}

// A keyspace is the model's state at one log index.
type keys map[string]item

// sorted returns the keys that start with prefix, in order.
func (k keys) sorted(prefix string) (sorted []string) {
	for key := range k {
		if strings.HasPrefix(key, prefix) {
			sorted = append(sorted, key)
		}
	}
	slices.Sort(sorted)
	return sorted
}

// apply applies one change from a write that the client issued at start. It returns false if the
// change tries to add to a non-numeric value.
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

// A write tracks one logical write, which must be executed only once no matter how often it is
// retried.
type write struct {
	began      time.Time
	results    []kv.Result // one per execution; several only if the idempotency key expired
	executedAt uint64      // cluster time of the most recent execution
	isInDoubt  bool        // some attempt returned something other than ErrNotApplied
	isRefused  bool        // every attempt returned ErrNotApplied
}

// An intent describes the expected effect of a write. Each attempt of an optimistic transaction has
// its own intent.
type intent struct {
	write   *write
	holds   func(keys) bool // evaluates the write's condition, or validates the transaction's reads
	changes []kv.Change
}

// Commands carry a tag so that the model can look up their intent. The tag is a prefix of the first
// value written or, for a delete, a revision in its condition. Tags start at firstTag to avoid
// colliding with real revisions.
const firstTag = 1 << 40

// taggedValue returns a non-numeric value that starts with tag.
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
	tag, _ := strconv.ParseUint(string(digits), 10, 64) // 0 for untagged writes from other clients
	return tag
}

// A commitTime records when an index was first applied by any node.
type commitTime struct {
	index uint64
	at    time.Time
}

// A model replays client requests against a plain map in commit order. This gives it the expected
// response to each request without having to search for a linearization. It shares no code with the
// state machine, and relies on it only for revisions and the cluster clock.
type model struct {
	invariants *invariants // invariants.mu also guards the model
	keyWindow  uint64      // how long the cluster must remember an idempotency key

	intents map[uint64]*intent
	tags    uint64

	present  keys
	states   map[uint64]keys // keyed by index; immutable once stored
	commits  []commitTime
	rev, now uint64

	counts map[string]int // statistics for the coverage report
}

// newModel returns a model that tracks all entries committed from now on.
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

// withLock calls f while holding the model's lock.
func (m *model) locked(f func()) {
	m.invariants.mu.Lock()
	defer m.invariants.mu.Unlock()
	f()
}

// register assigns a tag to an intent. The caller can keep modifying the intent until it sends the
// write.
func (m *model) register(in *intent) (tag uint64) {
	m.locked(func() {
		tag = firstTag + m.tags
		m.tags++
		m.intents[tag] = in
	})
	return tag
}

// commit applies a committed entry to the model and checks it against the state machine's results
// and actual keys. The caller must hold the lock.
func (m *model) commit(commands []kv.Command, results []kv.Result, actual kv.Items) {
	if actual.Now() < m.now {
		m.invariants.broken(expiresInTime, "entry %d moved the cluster clock backwards", actual.Index())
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
			m.invariants.broken(expiresInTime, "entry %d expired %s at least %v too early", actual.Index(), key, early)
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

// execute applies a write to the model, unless the state machine rejected or deduplicated it.
func (m *model) execute(in *intent, c *kv.Command, res kv.Result) {
	broken := m.invariants.broken
	isJudged := res.Status == kv.StatusOK || res.Status == kv.StatusPrecondition || res.Status == kv.StatusNotANumber
	if res.Replayed || !isJudged {
		m.counts["commands rejected or deduplicated"]++
		return
	}

	if res.Status != kv.StatusNotANumber { // this status is reported to the client as not applied
		mayBeForgotten := len(c.ID.Key) > 0 && c.ID.Sequence == 0 && m.now-in.write.executedAt >= m.keyWindow
		if len(in.write.results) > 0 && !mayBeForgotten {
			broken(executedOnce, "entries %d and %d both executed write %d", in.write.results[0].Index, res.Index, tagOf(c))
		}
		if in.write.isRefused {
			broken(truthfulError, "entry %d executed write %d, which had been rejected", res.Index, tagOf(c))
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
		broken(serializable, "entry %d committed transaction %d despite a conflicting write", res.Index, tagOf(c))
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

// compare checks that the state machine's keys match the model's.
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
		m.invariants.broken(modelState, "after entry %d, there are %d keys, want %v",
			actual.Index(), count, m.present.sorted(""))
	}
}

// call makes one attempt at a write and checks the outcome against the log.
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
			broken(truthfulError, "%s returned %q, which must be either not applied or unknown", name(host), err)
		case w.isRefused && len(w.results) > 0:
			broken(truthfulError, "%s returned %q, but entry %d executed the write", name(host), err, w.results[0].Index)
		case err == nil && !slices.ContainsFunc(w.results, func(want kv.Result) bool { return isSameResult(res, want) }):
			broken(truthfulResult, "%s returned %+v, want one of %+v", name(host), res, w.results)
		}
	})
	return res, err
}

func isSameResult(got engine.Result, want kv.Result) bool {
	return got.Index == want.Index && uint64(got.ETag) == want.Rev && got.Writes == want.Writes &&
		got.Failed == (want.Status == kv.StatusPrecondition) && got.Found == want.Found && got.Response == want.Response
}

// committed returns the highest index that any node applied more than age ago, or the highest so
// far if age is 0. Another client may have observed that index even if the write had not been
// acknowledged yet.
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

// latest returns the current keyspace. The caller must not modify it.
func (m *model) latest() (k keys) {
	m.locked(func() { k = m.present })
	return k
}

// checkRead verifies a read that returned got at the given index. The index must be at least
// minIndex, and got must match what expect computes from the model's state at that index.
func (m *model) checkRead(what string, oldest, index uint64, got string, expect func(keys) string) {
	m.locked(func() {
		m.counts["reads that the model checked"]++
		if index < oldest {
			m.invariants.broken(freshRead, "%s was served at index %d, want at least %d", what, index, oldest)
		}
		if want := expect(m.states[index]); got != want {
			m.invariants.broken(truthfulRead, "%s returned %q at index %d, want %q", what, got, index, want)
		}
	})
}
