package syncs

import "sync"

// Mutex is a mutex whose holder may wait for a timer, a channel or the network. The virtual time of
// testing/synctest stands still while a goroutine waits for a sync.Mutex, so such a holder would
// wait forever in the simulator. The zero value is unlocked.
type Mutex struct {
	once  sync.Once
	token chan struct{}
}

// Lock blocks until the mutex is free, and locks it.
func (m *Mutex) Lock() {
	m.once.Do(func() { m.token = make(chan struct{}, 1) })
	m.token <- struct{}{}
}

// Unlock unlocks the mutex.
func (m *Mutex) Unlock() { <-m.token }
