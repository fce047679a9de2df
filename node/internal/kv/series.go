package kv

import (
	"bytes"
	"strconv"
)

// SeriesPrefix marks an idempotency key as part of a series. It is followed by "ID:NUMBER" or
// "ID:NUMBER:TEXT", where NUMBER is a positive decimal integer and TEXT is arbitrary. Only the
// record with the highest number is kept. See "Series of idempotency keys" in docs/internals/state.md.
const SeriesPrefix = "dengine-series:"

// ParseSeries splits key into the prefix shared by its series and its number within the series. If
// key is not part of a series, it returns the whole key and 0.
func ParseSeries(key []byte) (series []byte, number uint64) {
	rest, ok := bytes.CutPrefix(key, []byte(SeriesPrefix))
	if !ok {
		return key, 0
	}

	id, rest, _ := bytes.Cut(rest, []byte(":"))
	digits, _, _ := bytes.Cut(rest, []byte(":"))
	number, err := strconv.ParseUint(string(digits), 10, 64)
	if err != nil || number == 0 || len(id) == 0 {
		return key, 0
	}
	return key[:len(SeriesPrefix)+len(id)+1], number
}

// A keyLookup is the result of looking up a write in the idempotency table.
type keyLookup struct {
	scope  Scope             // where the write's record is, or would be stored
	key    []byte            // the idempotency key, or the prefix shared by its series
	number uint64            // the write's number in its series; zero if not in a series
	last   idempotencyRecord // the existing record, if found
	found  bool
}

// lookupKey looks up id's idempotency key.
//
// Versions before 0.5.0 set DedupID.Shared only from Format8, so two copies of a write can differ in it, and
// be logged in either order. Each therefore also looks where the other would have been stored. By then, a
// shared series may have moved on to renewed credentials, so its first sender counts too. Other senders
// don't, or anyone could block a verified client's series.
func (m *Machine) lookupKey(id *DedupID) keyLookup {
	own := keyLookup{scope: id.Scope}
	own.key, own.number = ParseSeries(id.Key)
	own.last, own.found = m.liveRecord(&own.scope, own.key)
	if own.alreadyUsed() {
		return own
	}

	shared := keyLookup{scope: Scope([]byte(sharedScope)), key: own.key, number: own.number}
	shared.last, shared.found = m.liveRecord(&shared.scope, shared.key)
	sameSender := shared.last.sender == id.Scope || shared.last.firstSender == id.Scope
	if id.Shared || (shared.alreadyUsed() && sameSender) {
		return shared
	}
	return own
}

// alreadyUsed reports whether a result is stored for this key or for a later one in its series. If
// so, the write must not be executed.
func (l *keyLookup) alreadyUsed() bool { return l.found && l.last.number >= l.number }

// isRetry reports whether the existing record belongs to an earlier copy of the same write.
func (l *keyLookup) isRetry(id *DedupID) bool {
	return l.found && l.last.number == l.number && l.last.sender == id.Scope && l.last.fingerprint == id.Fingerprint
}
