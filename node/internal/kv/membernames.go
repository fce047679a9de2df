package kv

import (
	"maps"
	"slices"
)

// memberNames records the names that an operator has added (true) or removed (false). An entry
// overrides the nodes' settings when deciding who may join. The map is shared with views, so it is
// never modified in place.
type memberNames map[string]bool

// MaxMemberNameBytes is the maximum length of a member's name.
const MaxMemberNameBytes = 64

// maxMemberNames limits the size of memberNames. It is far more than any cluster should need.
const maxMemberNames = 10_000

// NameAllowed reports whether a node may join under the given name. decided is false if the name
// has never been added or removed by an operator.
func (m *Machine) NameAllowed(name string) (allowed, decided bool) {
	allowed, decided = m.names[name]
	return allowed, decided
}

// AddedNames returns the names that an operator has added and not since removed.
func (m *Machine) AddedNames() (out []string) {
	for name, allowed := range m.names {
		if allowed {
			out = append(out, name)
		}
	}
	return out
}

// setNameAllowed executes OpMemberName.
func (m *Machine) setNameAllowed(name string, allowed bool) Status {
	if _, known := m.names[name]; !known && len(m.names) >= maxMemberNames {
		return StatusFull
	}

	next := memberNames{}
	maps.Copy(next, m.names)
	next[name] = allowed
	m.names = next
	return StatusOK
}

func (names memberNames) appendTo(b []byte) []byte {
	b = appendUvarints(b, uint64(len(names)))
	for _, name := range slices.Sorted(maps.Keys(names)) {
		b = appendBytes(b, name)
		b = append(b, boolByte(names[name]))
	}
	return b
}
