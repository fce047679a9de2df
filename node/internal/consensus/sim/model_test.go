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
	executedOnce        invariant = "a write is executed at most once"
	correctResult       invariant = "an acknowledged write was executed and returned the correct result"
	correctError        invariant = "an error states the outcome, and a rejected write is never applied"
	conditionRespected  invariant = "a write takes effect if and only if its condition holds"
	serializable        invariant = "a transaction's reads are still valid when it commits"
	modelState          invariant = "the stored keys reflect the executed writes"
	increasingRevisions invariant = "each write has a higher revision than all earlier writes"
	expiresOnTime       invariant = "a key expires after its TTL and no sooner"
	freshRead           invariant = "a read sees all writes that its consistency level guarantees"
	confirmedRead       invariant = "another node confirms a linearizable read after it starts"
	correctRead         invariant = "a read returns the state at its index"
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
type keyspace map[string]item

// sorted returns the keys that start with prefix, in order.
func (k keyspace) sorted(prefix string) (sorted []string) {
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
func (k keyspace) apply(c kv.Change, rev, now uint64, start time.Time) bool {
	key := string(c.Key)
	old, found := k[key]
	next := item{value: string(c.Value), rev: rev, writes: old.writes + 1}
	if c.TTL != 0 {
		next.deadline = now + c.TTL
		next.notBefore = start.Add(time.Duration(c.TTL))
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
	start      time.Time
	results    []kv.Result // one per execution; several only if the idempotency key expired
	executedAt uint64      // cluster time of the most recent execution
	inDoubt    bool        // some attempt returned something other than ErrNotApplied
	rejected   bool        // every attempt returned ErrNotApplied
}

// An intent describes the expected effect of a write. Each attempt of an optimistic transaction has
// its own intent.
type intent struct {
	write   *write
	cond    func(keyspace) bool // evaluates the write's condition, or validates the transaction's reads
	changes []kv.Change
}

// Commands carry a tag so that the model can look up their intent. The tag is a prefix of the first
// value written or, for a delete, a revision in its condition. Tags start at firstTag to avoid
// colliding with real revisions.
const firstTag = 1 << 40

// taggedValue returns a non-numeric value that starts with tag.
func taggedValue(tag uint64, padding int) []byte {
	return fmt.Appendf(nil, "#%d %s", tag, strings.Repeat(".", padding))
}

func parseTag(c *kv.Command) uint64 {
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

	current  keyspace
	states   map[uint64]keyspace // keyed by index; immutable once stored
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
		current:    make(keyspace),
		states:     make(map[uint64]keyspace),
		counts:     make(map[string]int),
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	v.model = m
	return m
}

// withLock calls f while holding the model's lock.
func (m *model) withLock(f func()) {
	m.invariants.mu.Lock()
	defer m.invariants.mu.Unlock()
	f()
}

// register assigns a tag to an intent. The caller can keep modifying the intent until it sends the
// write.
func (m *model) register(in *intent) (tag uint64) {
	m.withLock(func() {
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
		m.invariants.violated(expiresOnTime, "entry %d moved the cluster clock backwards", actual.Index())
	}
	m.now = actual.Now()

	m.current = maps.Clone(m.current)
	for key, it := range m.current {
		if it.deadline == 0 || it.deadline > m.now {
			continue
		}
		delete(m.current, key)
		m.counts["keys that expired"]++
		if early := time.Until(it.notBefore); early > 0 {
			m.invariants.violated(expiresOnTime, "log entry %d caused key %s to expire at least %v too early", actual.Index(), key, early)
		}
	}

	for i := range commands {
		if in := m.intents[parseTag(&commands[i])]; in != nil {
			m.execute(in, &commands[i], results[i])
		}
	}

	m.compare(actual)
	m.states[actual.Index()] = m.current
	m.commits = append(m.commits, commitTime{actual.Index(), time.Now()})
}

// execute applies a write to the model, unless the state machine rejected or deduplicated it.
func (m *model) execute(in *intent, c *kv.Command, res kv.Result) {
	violated := m.invariants.violated
	evaluated := res.Status == kv.StatusOK || res.Status == kv.StatusPrecondition || res.Status == kv.StatusNotANumber
	if res.Replayed || !evaluated {
		m.counts["commands rejected or deduplicated"]++
		return
	}

	if res.Status != kv.StatusNotANumber { // this status is reported to the client as not applied
		keyMayHaveExpired := len(c.ID.Key) > 0 && c.ID.Sequence == 0 && m.now-in.write.executedAt >= m.keyWindow
		if len(in.write.results) > 0 && !keyMayHaveExpired {
			violated(executedOnce, "entries %d and %d both executed write %d", in.write.results[0].Index, res.Index, parseTag(c))
		}
		if in.write.rejected {
			violated(correctError, "entry %d executed write %d, which had been rejected", res.Index, parseTag(c))
		}
		in.write.results = append(in.write.results, res)
		in.write.executedAt = m.now
	}

	m.counts["writes that the model executed"]++
	want := kv.StatusOK
	next := maps.Clone(m.current)
	for i, change := range in.changes {
		if !next.apply(change, res.Rev+uint64(i), m.now, in.write.start) {
			want = kv.StatusNotANumber
		}
	}
	if !in.cond(m.current) {
		want = kv.StatusPrecondition
	}

	switch {
	case want == kv.StatusPrecondition && c.Op == kv.OpTxn && c.Txn.Optimistic:
		violated(serializable, "entry %d committed transaction %d despite a conflicting write", res.Index, parseTag(c))
	case want != res.Status:
		violated(conditionRespected, "write %d in entry %d has status %d, want %d", parseTag(c), res.Index, res.Status, want)
	case want == kv.StatusOK:
		if res.Rev <= m.rev {
			violated(increasingRevisions, "write %d in entry %d has revision %d after revision %d",
				parseTag(c), res.Index, res.Rev, m.rev)
		}
		m.rev = res.Rev + uint64(len(in.changes)-1)
		m.current = next
	}
}

// compare checks that the state machine's keys match the model's.
func (m *model) compare(actual kv.Items) {
	count := 0
	for key, it := range actual.All(modelPrefix, "") {
		count++
		want := m.current[key]
		if got := (item{string(it.Value), it.Rev, it.Writes, it.Deadline, want.notBefore}); got != want {
			m.invariants.violated(modelState, "after entry %d, %s is %v, want %v", actual.Index(), key, got, want)
		}
	}

	if count != len(m.current) {
		m.invariants.violated(modelState, "after entry %d, there are %d keys, want %v",
			actual.Index(), count, m.current.sorted(""))
	}
}

// call makes one attempt at a write and checks the outcome against the log.
func (m *model) call(w *write, host int, send func() (engine.Result, error)) (res engine.Result, err error) {
	m.withLock(func() { w.rejected = false })
	res, err = send()

	m.withLock(func() {
		violated := m.invariants.violated
		notApplied := errors.Is(err, consensus.ErrNotApplied)
		w.inDoubt = w.inDoubt || !notApplied
		w.rejected = !w.inDoubt

		switch {
		case err != nil && notApplied == errors.Is(err, consensus.ErrOutcomeUnknown):
			violated(correctError, "%s returned %q, want exactly one of ErrNotApplied and ErrOutcomeUnknown", nodeName(host), err)
		case w.rejected && len(w.results) > 0:
			violated(correctError, "%s returned %q, but entry %d executed the write", nodeName(host), err, w.results[0].Index)
		case err == nil && !slices.ContainsFunc(w.results, func(want kv.Result) bool { return sameResult(res, want) }):
			violated(correctResult, "%s returned %+v, want one of %+v", nodeName(host), res, w.results)
		}
	})
	return res, err
}

func sameResult(got engine.Result, want kv.Result) bool {
	return got.Index == want.Index && uint64(got.ETag) == want.Rev && got.Writes == want.Writes &&
		got.Failed == (want.Status == kv.StatusPrecondition) && got.Found == want.Found && got.Response == want.Response
}

// committed returns the highest index that any node applied more than age ago, or the highest so
// far if age is 0. Another client may have observed that index even if the write had not been
// acknowledged yet.
func (m *model) committed(age time.Duration) (index uint64) {
	m.withLock(func() {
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
func (m *model) latest() (k keyspace) {
	m.withLock(func() { k = m.current })
	return k
}

// checkRead verifies a read that returned got at the given index. The index must be at least
// minIndex, and got must match what expect computes from the model's state at that index.
func (m *model) checkRead(what string, minIndex, index uint64, got string, expect func(keyspace) string) {
	m.withLock(func() {
		m.counts["reads that the model checked"]++
		if index < minIndex {
			m.invariants.violated(freshRead, "%s was served at index %d, want at least %d", what, index, minIndex)
		}
		if want := expect(m.states[index]); got != want {
			m.invariants.violated(correctRead, "%s returned %q at index %d, want %q", what, got, index, want)
		}
	})
}
