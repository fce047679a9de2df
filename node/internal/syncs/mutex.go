package syncs

import "sync"

// A Mutex is a lock that can be held while waiting on a timer, a channel or the network. A
// sync.Mutex would deadlock the simulator in that case, because testing/synctest does not advance
// its fake clock while a goroutine is blocked on one. The zero value is unlocked.
type Mutex struct {
	once sync.Once
	sem  chan struct{}
}

// Lock locks m, blocking until it is available.
func (m *Mutex) Lock() {
	m.once.Do(func() { m.sem = make(chan struct{}, 1) })
	m.sem <- struct{}{}
}

// Unlock unlocks m.
func (m *Mutex) Unlock() { <-m.sem }
