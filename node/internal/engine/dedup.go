package engine

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/kv"
)

// SessionID identifies a session. Keep it secret: any client that knows it can use the session.
type SessionID [16]byte

// String returns a placeholder so that session IDs cannot leak into logs.
func (SessionID) String() string { return "(session)" }

// GoString returns the same placeholder as String.
func (id SessionID) GoString() string { return id.String() }

// Session describes a session created by OpenSession.
type Session struct {
	ID      SessionID
	Timeout time.Duration // the session expires after being idle for this long
}

// A DedupID lets the cluster recognise retries, so that a write is executed once and every retry
// returns the same Result. It consists of a sequence number within a session, an idempotency key,
// or both, in which case a match on either is enough. A write without a DedupID is executed every
// time it is sent.
type DedupID struct {
	Session  SessionID
	Sequence uint64 // starts at 1 (see kv.Slots); zero if the write is not part of a session

	// Key is an optional idempotency key of up to 255 bytes, which the cluster remembers for
	// Config.IdempotencyWindow. A failed condition is stored under the key, but ErrQuotaExceeded
	// and ErrDeduplicationFull are not. The keys in a series (see kv.SeriesPrefix) share one
	// record, which does store ErrQuotaExceeded.
	Key []byte

	// Scope gives each client its own namespace for keys. For example, it can be set to the
	// client's credentials. Only a hash of it is stored. All keys with an empty Scope share one
	// namespace.
	Scope []byte

	// Unverified says that Scope is a credential that may be renewed between retries, so it cannot
	// select a namespace. A retry with another Scope is then rejected instead of being executed
	// again. See kv.DedupID.Shared.
	Unverified bool
}

// OpenSession opens a session. Errors wrap ErrNotApplied or ErrOutcomeUnknown. In the latter case a
// session may have been opened, but it will simply expire. Sessions can only be opened, renewed and
// closed on the leader.
func (n *Node) OpenSession(ctx context.Context) (Session, error) {
	var id SessionID
	rand.Read(id[:]) // never returns an error
	if err := n.commitSessionCommand(ctx, id, kv.Command{Op: kv.OpOpenSession}); err != nil {
		return Session{}, err
	}

	timeout := n.state.Limits().SessionTimeout // the leader's setting applies, not this node's
	return Session{ID: id, Timeout: time.Duration(timeout)}, nil
}

// RenewSession keeps a session alive. If it has already expired, the error wraps ErrSessionUnknown.
// delivered lists up to kv.Slots sequence numbers that will not be retried, so that the cluster can
// free their responses.
func (n *Node) RenewSession(ctx context.Context, id SessionID, delivered ...uint64) error {
	if len(delivered) > kv.Slots {
		return consensus.NotApplied(fmt.Errorf("delivered: %w: %d numbers (limit %d)", ErrTooLarge, len(delivered), kv.Slots))
	}
	return n.commitSessionCommand(ctx, id, kv.Command{Op: kv.OpRenewSession, Delivered: delivered})
}

// CloseSession closes a session, after which any writes that use it are rejected. Closing an
// unknown or expired session is not an error.
func (n *Node) CloseSession(ctx context.Context, id SessionID) error {
	return n.commitSessionCommand(ctx, id, kv.Command{Op: kv.OpCloseSession})
}

// commitSessionCommand commits a command that opens, renews or closes a session.
func (n *Node) commitSessionCommand(ctx context.Context, id SessionID, cmd kv.Command) error {
	if err := n.checkTokens(); err != nil {
		return consensus.NotApplied(err)
	}

	cmd.ID.Session = kv.SessionID(id)
	res, err := n.Group.CommitAsLeader(ctx, &cmd)
	switch {
	case err != nil:
		return err
	case res.Status == kv.StatusSessionUnknown:
		// convertResult would report an unknown outcome, which only makes sense for writes.
		return consensus.NotApplied(ErrSessionUnknown)
	}

	_, err = n.convertResult(&res)
	return err
}

// validate returns an error describing the first invalid field.
func (id *DedupID) validate() error {
	_, numberInSeries := kv.ParseSeries(id.Key)
	switch {
	case numberInSeries == 0 && bytes.HasPrefix(id.Key, []byte(kv.SeriesPrefix)):
		return fmt.Errorf("idempotency key: %w: %.100q: want %sID:NUMBER with NUMBER at least 1, or a different prefix",
			ErrBadInput, id.Key, kv.SeriesPrefix)
	case id.Sequence != 0 && id.Session == SessionID{}:
		return fmt.Errorf("sequence: %w: number %d was sent without a session; open one first", ErrBadInput, id.Sequence)
	case id.Sequence == 0 && id.Session != SessionID{}:
		return fmt.Errorf("sequence: %w: a write in a session needs a sequence number of at least 1", ErrBadInput)
	case len(id.Key) > MaxIdempotencyKeyBytes:
		return fmt.Errorf("idempotency key: %w: %d bytes, at most %d", ErrBadInput, len(id.Key), MaxIdempotencyKeyBytes)
	}
	return nil
}

// addTo sets c's deduplication ID, along with a hash that lets the cluster detect if the ID is
// reused for a different write.
//
// An optimistic transaction can differ between retries, so Update calls addTo while the transaction
// is still empty and passes the client's request to be hashed. A put or delete that only has a
// sequence number is not hashed here, because the state machine computes its checksum.
func (id *DedupID) addTo(c *kv.Command, request []byte) {
	if id.Sequence == 0 && len(id.Key) == 0 {
		return
	}

	var sum kv.Fingerprint
	if c.Op == kv.OpTxn {
		c.Txn.Checksum = 0 // may have been set by an earlier call for the same write
		digest := sha256.Sum256(kv.AppendCommand(request, c))
		sum = kv.Fingerprint(digest[:])
		c.Txn.Checksum = max(1, binary.BigEndian.Uint32(sum[:])) // a session stores only these 4 bytes
	} else if len(id.Key) > 0 {
		sum = fingerprint(c)
	}

	c.ID = kv.DedupID{Session: kv.SessionID(id.Session), Sequence: id.Sequence, Key: id.Key}
	if len(id.Key) == 0 {
		return
	}

	c.ID.Fingerprint = sum
	c.ID.Shared = id.Unverified
	if bytes.HasPrefix(id.Key, []byte(kv.SeriesPrefix)) {
		// Hash the whole key too. The record for a series omits the text after the number, but that
		// text is what distinguishes otherwise identical writes.
		withKey := sha256.Sum256(append(sum[:], id.Key...))
		c.ID.Fingerprint = kv.Fingerprint(withKey[:])
	}
	if len(id.Scope) > 0 {
		scope := sha256.Sum256(id.Scope)
		c.ID.Scope = kv.Scope(scope[:])
	}
}

// fingerprint hashes a write so that the cluster can detect if its idempotency key is reused for a
// different one. The hash must be the same in every version, so it is independent of the log
// format. It covers the operation, the condition and its revisions, the key, the value and any TTL.
// Numbers are encoded as 8 bytes, and the key and value are length-prefixed.
func fingerprint(c *kv.Command) kv.Fingerprint {
	h := sha256.New()
	buf := make([]byte, 0, 64)
	for _, n := range []uint64{uint64(c.Op), uint64(c.Cond.Kind), uint64(len(c.Cond.Revs))} {
		buf = binary.BigEndian.AppendUint64(buf, n)
	}
	for _, r := range c.Cond.Revs {
		buf = binary.BigEndian.AppendUint64(buf, r)
	}

	h.Write(binary.BigEndian.AppendUint64(buf, uint64(len(c.Key))))
	h.Write(c.Key)
	h.Write(binary.BigEndian.AppendUint64(buf[:0], uint64(len(c.Value))))
	h.Write(c.Value)
	if c.TTL != 0 {
		h.Write(binary.BigEndian.AppendUint64(buf[:0], c.TTL))
	}
	return kv.Fingerprint(h.Sum(nil))
}
