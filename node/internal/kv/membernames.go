package kv

import (
	"maps"
	"slices"
)

// memberNames has the names that an operator has added (true) or removed (false). For these names,
// the nodes' settings no longer decide which nodes may join. The map is never changed in place,
// since views share it.
type memberNames map[string]bool

// MaxMemberNameBytes is the greatest length of a member's name.
const MaxMemberNameBytes = 64

// maxMemberNames is the greatest number of names. No operator should ever need as many.
const maxMemberNames = 10_000

// NameAllowed reports whether a node may join under a name. decided is false if no operator has added
// or removed the name.
func (m *Machine) NameAllowed(name string) (allowed, decided bool) {
	allowed, decided = m.names[name]
	return allowed, decided
}

// AddedNames returns the names that an operator has added, and not removed since.
func (m *Machine) AddedNames() (out []string) {
	for name, allowed := range m.names {
		if allowed {
			out = append(out, name)
		}
	}
	return out
}

// allowName executes OpMemberName.
func (m *Machine) allowName(name string, allowed bool) Status {
	if _, known := m.names[name]; !known && len(m.names) >= maxMemberNames {
		return StatusFull
	}
	next := memberNames{}
	maps.Copy(next, m.names)
	next[name] = allowed
	m.names = next
	return StatusOK
}

func (s memberNames) appendTo(b []byte) []byte {
	b = appendNumbers(b, uint64(len(s)))
	for _, name := range slices.Sorted(maps.Keys(s)) {
		b = appendBytes(b, name)
		b = append(b, boolByte(s[name]))
	}
	return b
}
