package kv

// maxExpiredPerEntry limits how many expired keys, results and idempotency keys each entry removes,
// so that applying an entry stays fast when many of them expire together.
const maxExpiredPerEntry = 1024

// expireItems removes up to budget expired keys.
func (m *Machine) expireItems(budget int) {
	for range budget {
		key, deadline := m.keys.nextToExpire()
		if deadline == 0 || deadline > m.clock.now+faultClockSkew() {
			return
		}
		m.keys.remove(key)
	}
}

// NextExpiry returns how many nanoseconds after the last entry the next key will expire. It returns
// false if no key has a TTL.
func (m *Machine) NextExpiry() (uint64, bool) {
	_, deadline := m.keys.nextToExpire()
	return deadline - min(deadline, m.clock.now), deadline != 0
}
