package node

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/batch"
	"github.com/dengine/dengine/node/internal/consensus/replica"
	"github.com/dengine/dengine/node/internal/kv"
)

// SessionID identifies a session. Keep it secret: any client that knows it can use the session.
type SessionID [16]byte

// String returns a fixed text, so that no log contains an id by accident.
func (SessionID) String() string { return "(session)" }

// GoString returns the same text as String.
func (id SessionID) GoString() string { return id.String() }

// Session is a session that OpenSession has opened.
type Session struct {
	ID      SessionID
	Window  uint64        // maximum distance between a new sequence number and the acknowledged ones
	Timeout time.Duration // the session expires if it is not used for this long
}

// Identity marks the copies of one write. The cluster executes the write once, and each copy gets the same Result. An
// identity is a sequence number in a session, an idempotency key, or both. Either of them is enough to recognise a copy. A
// write without an identity is executed each time that it is sent.
//
// All copies of a write must have the same key, value and condition. If the value depends on an earlier read, a retry may
// have another value: see the example of a counter.
type Identity struct {
	Session  SessionID
	Sequence uint64 // number of the write in the session, from 1; 0: the write belongs to no session
	// Acked is the highest sequence number up to which the client has received all responses. The cluster then drops these
	// responses. Acked must be lower than Sequence.
	Acked uint64
	// Key is an idempotency key of 1 to 255 bytes, which the cluster remembers for Config.IdempotencyWindow. Empty: the
	// write has no such key.
	Key []byte
	// Scope separates the keys of different clients, for example by their credentials. The cluster stores only a hash of it.
	// All keys with an empty Scope share one name space.
	Scope []byte
}

// OpenSession opens a session. An error wraps ErrNotApplied or ErrUnknown. In the second case, the cluster may have opened a
// session, which expires unused.
func (n *Node) OpenSession(ctx context.Context) (Session, error) {
	var id SessionID
	rand.Read(id[:]) // never returns an error
	if err := n.session(ctx, kv.OpOpenSession, id, 0); err != nil {
		return Session{}, err
	}
	timeout := n.core.Load().FSM.Limits().SessionTimeout // the leader's setting applies, not this node's
	return Session{ID: id, Window: kv.Window, Timeout: time.Duration(timeout)}, nil
}

// RenewSession marks a session as used, so that it does not expire. acked is as in Identity. If the session has expired, the
// error wraps ErrSessionUnknown.
func (n *Node) RenewSession(ctx context.Context, id SessionID, acked uint64) error {
	return n.session(ctx, kv.OpRenewSession, id, acked)
}

// CloseSession closes a session. The cluster rejects all later writes in this session.
func (n *Node) CloseSession(ctx context.Context, id SessionID) error {
	return n.session(ctx, kv.OpCloseSession, id, 0)
}

// session executes a command that opens, renews or closes a session.
func (n *Node) session(ctx context.Context, op kv.Op, id SessionID, acked uint64) error {
	var one batch.Commands
	one.Add(&kv.Command{Op: op, ID: kv.Identity{Session: kv.SessionID(id), Acked: acked}}, 0)
	results, err := n.propose(ctx, &one)
	switch {
	case err != nil:
		return err
	case results[0].Status == kv.StatusSessionUnknown: // for a write, the outcome would be unknown: an earlier copy may have been executed
		return replica.NotApplied(ErrSessionUnknown)
	}
	_, err = n.resultOf(&results[0])
	return err
}

// validate returns an error that names the first field with an invalid value.
func (id *Identity) validate() error {
	switch {
	case id.Sequence != 0 && id.Session == SessionID{}:
		return fmt.Errorf("sequence: %w: number %d was sent without a session: open a session first", ErrBadInput, id.Sequence)
	case id.Sequence == 0 && (id.Session != SessionID{} || id.Acked != 0):
		return fmt.Errorf("sequence: %w: a write in a session needs a sequence number of at least 1", ErrBadInput)
	case id.Sequence != 0 && id.Acked >= id.Sequence:
		return fmt.Errorf("acked: %w: %d must be lower than the sequence number of the write, %d", ErrBadInput, id.Acked, id.Sequence)
	case len(id.Key) > MaxIdempotencyKeyBytes:
		return fmt.Errorf("idempotency key: %w: %d bytes, at most %d", ErrBadInput, len(id.Key), MaxIdempotencyKeyBytes)
	}
	return nil
}

// addTo sets the identity of a command.
func (id *Identity) addTo(c *kv.Command) {
	c.ID = kv.Identity{Session: kv.SessionID(id.Session), Sequence: id.Sequence, Acked: id.Acked, Key: id.Key}
	if len(id.Key) == 0 {
		return
	}
	if len(id.Scope) > 0 {
		sum := sha256.Sum256(id.Scope)
		c.ID.Scope = kv.Scope(sum[:])
	}
	c.ID.Fingerprint = fingerprint(c)
}

// fingerprint returns a hash of a write, by which the cluster notices that an idempotency key is used for another write. All
// versions must compute the same hash, so it does not depend on the format of the log. It covers the operation, the
// condition with its revisions, the key and the value. Numbers take 8 bytes, and the length precedes the key and the value.
func fingerprint(c *kv.Command) kv.Fingerprint {
	h := sha256.New()
	head := make([]byte, 0, 64)
	for _, n := range []uint64{uint64(c.Op), uint64(c.Cond.Kind), uint64(len(c.Cond.Revs))} {
		head = binary.BigEndian.AppendUint64(head, n)
	}
	for _, r := range c.Cond.Revs {
		head = binary.BigEndian.AppendUint64(head, r)
	}
	h.Write(binary.BigEndian.AppendUint64(head, uint64(len(c.Key))))
	h.Write(c.Key)
	h.Write(binary.BigEndian.AppendUint64(head[:0], uint64(len(c.Value))))
	h.Write(c.Value)
	return kv.Fingerprint(h.Sum(nil))
}

// identityLimits returns the limits that this node sets for the cluster when it leads.
func (c Config) identityLimits() kv.Limits {
	limits := kv.DefaultLimits()
	limits.MaxSessions, limits.SessionTimeout = uint64(c.MaxSessions), uint64(c.SessionTimeout)
	limits.MaxKeys, limits.KeyWindow = uint64(c.MaxIdempotencyKeys), uint64(c.IdempotencyWindow)
	return limits
}
