package kv

import (
	"bytes"
	"strconv"
)

// SeriesPrefix begins the idempotency keys that belong to a series. Such a key continues with the id
// of the series, a colon, and a decimal number from 1. A colon and any text may follow. The state
// keeps only the record of the highest number. See "Series of idempotency keys" in DESIGN.md.
const SeriesPrefix = "dengine-series:"

// ParseSeries returns the beginning that all keys of a series share, and the number of this key. For
// a key that belongs to no series, it returns the whole key and 0.
func ParseSeries(key []byte) (series []byte, number uint64) {
	rest, hasPrefix := bytes.CutPrefix(key, []byte(SeriesPrefix))
	if !hasPrefix {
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

// place is where the table keeps the record of a write with an idempotency key.
type place struct {
	key    []byte            // the idempotency key, or the beginning that its series shares
	number uint64            // of the write in its series; 0 outside a series
	last   idempotencyRecord // the record that is there now, if isUsed
	isUsed bool
}

// placeOf returns the place for the record of a write with an idempotency key.
func (m *Machine) placeOf(id *DedupID) place {
	var p place
	p.key, p.number = ParseSeries(id.Key)
	p.last, p.isUsed = m.liveRecord(&id.Scope, p.key)
	return p
}

// isTaken reports whether the write must not be executed, because the cluster has already decided a
// write with the same key, or a later one of the series.
func (p *place) isTaken() bool { return p.isUsed && p.last.number >= p.number }

// hasResultOf reports whether the record at the place is that of an earlier copy of the write.
func (p *place) hasResultOf(id *DedupID) bool {
	return p.isUsed && p.last.number == p.number && p.last.fingerprint == id.Fingerprint
}
