package kv

// expirePerEntry is how many expired keys, results and idempotency keys each entry removes. The limit
// keeps the time for one entry short when many records expire at the same time.
const expirePerEntry = 1024

// expireItems removes at most budget keys whose deadline has come.
func (m *Machine) expireItems(budget int) {
	for range budget {
		key, deadline := m.keys.firstDue()
		if deadline == 0 || deadline > m.clock.now+expiresEarly() {
			return
		}
		m.keys.remove([]byte(key))
	}
}

// NextExpiry returns the nanoseconds from the last entry until the next key expires. It returns
// false if no key has a TTL.
func (m *Machine) NextExpiry() (uint64, bool) {
	_, deadline := m.keys.firstDue()
	return deadline - min(deadline, m.clock.now), deadline != 0
}
