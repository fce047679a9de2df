package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

// ErrClosed is the error of a [Mirror] after Close.
var ErrClosed = errors.New("the mirror is closed")

// A Mirror is a local copy of the keys under a prefix, which a background goroutine keeps up to date.
// It is safe for concurrent use, and reading it never waits for the network.
//
// The copy is always one consistent state of the cluster, and never goes back to an earlier one unless
// the cluster is restored from a backup. During an outage it keeps the last state, and
// [Mirror.Confirmed] tells how old that is.
type Mirror struct {
	client *Client
	prefix string
	ctx    context.Context // done once the mirror has stopped; its cause is the reason
	stop   context.CancelCauseFunc
	exited chan struct{}

	// Positions cannot be compared, so rounds from two sources cannot be merged. Whoever has the turn may
	// update the copy, and only with a round that starts at its position.
	turn       semaphore
	position   string
	generation int       // counts the updates by Sync, each of which outdates the background feed
	syncedAt   time.Time // when the last of them started

	mu        sync.RWMutex // writers also have the turn
	items     map[string]Item
	shared    atomic.Bool // a snapshot has items, so they must be cloned before they are changed
	confirmed time.Time
	changed   chan struct{}
}

// A Snapshot is the state of a [Mirror] at one moment.
type Snapshot struct {
	// Items holds all keys with the mirror's prefix. It never changes, and must not be modified.
	Items map[string]Item
	// Confirmed is when Items was last known to be current, as returned by Mirror.Confirmed.
	Confirmed time.Time
	// Changed is closed once the mirror has moved on to another state.
	Changed <-chan struct{}
}

// Mirror blocks until it has read all keys with the given prefix, and returns a copy of them that follows
// their changes. The caller must call [Mirror.Close].
//
// Mirror keeps retrying through outages. It returns an error if ctx is done first or the cluster rejects
// the read. ctx applies only to this call and does not limit the life of the copy.
func (c *Client) Mirror(ctx context.Context, prefix string) (*Mirror, error) {
	m := &Mirror{client: c, prefix: prefix, exited: make(chan struct{}), turn: make(semaphore, 1)}
	m.items, m.changed = map[string]Item{}, make(chan struct{})
	m.ctx, m.stop = context.WithCancelCause(context.WithoutCancel(ctx))

	// The goroutine's first round is the initial state.
	loaded := make(chan struct{})
	go m.follow(sync.OnceFunc(func() { close(loaded) }))
	select {
	case <-loaded:
		return m, nil
	case <-m.exited:
		return nil, m.Err()
	case <-ctx.Done():
		m.Close()
		return nil, ctx.Err()
	}
}

// follow applies rounds until the mirror is closed or the cluster rejects the read. It calls updated
// after each one.
func (m *Mirror) follow(updated func()) {
	defer close(m.exited)

	f := feed{client: m.client, prefix: m.prefix}
	position, generation := "", 0
	deliver := func(r round) bool {
		m.turn <- struct{}{}
		defer func() { <-m.turn }()

		if generation != m.generation {
			position, generation = m.position, m.generation
			return false
		}
		m.apply(r)
		updated()
		return true
	}

	var err error
	for err == nil {
		err = f.run(m.ctx, position, deliver)
	}
	if m.ctx.Err() == nil && !m.Confirmed().IsZero() {
		slog.WarnContext(m.ctx, "dengine mirror stopped, and keeps its last state", "prefix", m.prefix, "error", err)
	}
	m.stop(err)
}

// apply moves the copy to the end of r. The caller must have the turn.
func (m *Mirror) apply(r round) {
	m.position = r.position
	changes := r.changesTo(m.items)

	// Readers don't have to wait for the clone, unless one takes a snapshot at the last moment.
	items, cloned := m.items, false
	if len(changes) > 0 && m.shared.Load() {
		items, cloned = maps.Clone(items), true
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if r.confirmed.After(m.confirmed) {
		m.confirmed = r.confirmed
	}
	if len(changes) == 0 {
		return
	}

	if m.shared.Swap(false) && !cloned {
		items = maps.Clone(items)
	}
	applyChanges(items, changes)
	close(m.changed)
	m.items, m.changed = items, make(chan struct{})
}

// Get returns a key from the copy, and reports whether it exists. The key includes the prefix. To read
// several keys from the same state, use [Mirror.Snapshot].
func (m *Mirror) Get(key string) (Item, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	it, ok := m.items[key]
	return it, ok
}

// Snapshot returns the current state. It is cheap, but makes the next change copy the map, so prefer
// [Mirror.Get] for a large prefix that changes often.
func (m *Mirror) Snapshot() Snapshot {
	m.mu.RLock()
	defer m.mu.RUnlock()
	m.shared.Store(true)
	return Snapshot{Items: m.items, Confirmed: m.confirmedLocked(), Changed: m.changed}
}

// Changed returns a channel that is closed at the next change. Call it before you read the keys, or you
// may miss a change.
func (m *Mirror) Changed() <-chan struct{} {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.changed
}

// Confirmed returns the time, by the local clock, at which the copy was last known to be current. The
// copy holds every write that was acknowledged before then.
//
// A healthy mirror is confirmed about every 3 s, even if nothing changes, and a hung server takes 6 s to
// notice. A health check should therefore allow for an age of at least 10 s.
func (m *Mirror) Confirmed() time.Time {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.confirmedLocked()
}

func (m *Mirror) confirmedLocked() time.Time {
	t := m.confirmed
	if age(t)-time.Since(t) > time.Second {
		return t.Round(0) // the monotonic clock stood still while the host was suspended
	}
	return t
}

// Sync waits until the copy holds every write that was acknowledged before the call, whichever client
// made it. It takes a round trip to the cluster, which concurrent calls share.
//
// Like a read, it fails with [ErrUnavailable] when ctx is done or the client's timeout expires. If the
// mirror has stopped, it returns [Mirror.Err].
func (m *Mirror) Sync(ctx context.Context) error {
	called := time.Now()
	syncCtx, cancel := context.WithTimeout(ctx, m.client.timeout)
	defer cancel()
	defer context.AfterFunc(m.ctx, cancel)()

	err := m.sync(syncCtx, called)
	switch {
	case m.Err() != nil:
		return m.Err()
	case err == nil || syncCtx.Err() == nil:
		return err
	case ctx.Err() != nil:
		return fmt.Errorf("%w: %w", ErrUnavailable, ctx.Err())
	}
	return fmt.Errorf("%w: the copy of %.100q was not confirmed within %v", ErrUnavailable, m.prefix, m.client.timeout)
}

// sync reads a round of its own. Interrupting the background feed instead would cost a connection each
// time.
func (m *Mirror) sync(ctx context.Context, called time.Time) error {
	select {
	case m.turn <- struct{}{}:
		defer func() { <-m.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if m.syncedAt.After(called) {
		return nil
	}

	start := time.Now()
	f := feed{client: m.client, prefix: m.prefix}
	return f.run(ctx, m.position, func(r round) bool {
		m.apply(r)
		m.generation++
		m.syncedAt = start
		return false
	})
}

// Done returns a channel that is closed when the mirror stops following changes.
func (m *Mirror) Done() <-chan struct{} { return m.ctx.Done() }

// Err returns nil while the mirror follows changes, even during an outage. After that, it returns
// [ErrClosed], or an [Error] if the cluster rejected the read, as it does once the token is revoked.
func (m *Mirror) Err() error { return context.Cause(m.ctx) }

// Close stops the mirror and waits for its goroutine. The last state can still be read.
func (m *Mirror) Close() {
	m.stop(ErrClosed)
	<-m.exited
}
