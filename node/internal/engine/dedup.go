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

// String returns a fixed text, so that no log contains an id by accident.
func (SessionID) String() string { return "(session)" }

// GoString returns the same text as String.
func (id SessionID) GoString() string { return id.String() }

// Session is a session that OpenSession has opened.
type Session struct {
	ID      SessionID
	Timeout time.Duration // the session expires if it is not used for this long
}

// DedupID lets the cluster recognise the retries of a write. It executes the write once, and each
// retry gets the same Result. A deduplication id is a sequence number in a session, an idempotency
// key, or both. Either of them is enough to recognise a retry. A write without a deduplication id is
// executed each time it is sent.
type DedupID struct {
	Session  SessionID
	Sequence uint64 // number of the write in the session, from 1 (see kv.Slots); 0: the write belongs to no session
	// Key is an idempotency key of 1 to 255 bytes, which the cluster remembers for
	// Config.IdempotencyWindow. A failed condition is stored under the key, but ErrQuotaExceeded and
	// ErrDeduplicationFull are not. If empty, the write has no such key. Keys that begin with
	// kv.SeriesPrefix share one record, which also stores ErrQuotaExceeded.
	Key []byte
	// Scope separates the keys of different clients, for example by their credentials. The cluster
	// stores only a hash of it. All keys with an empty Scope share one name space.
	Scope []byte
}

// OpenSession opens a session. An error wraps ErrNotApplied or ErrUnknown. In the second case, the
// cluster may have opened a session, which expires unused. Only the leader opens, renews and closes
// sessions.
func (n *Node) OpenSession(ctx context.Context) (Session, error) {
	var id SessionID
	rand.Read(id[:]) // never returns an error
	if err := n.changeSession(ctx, id, kv.Command{Op: kv.OpOpenSession}); err != nil {
		return Session{}, err
	}
	timeout := n.state.Limits().SessionTimeout // the leader's setting applies, not this node's
	return Session{ID: id, Timeout: time.Duration(timeout)}, nil
}

// RenewSession marks a session as used, so that it does not expire. If the session has expired, the
// error wraps ErrSessionUnknown. delivered has at most kv.Slots sequence numbers that are not sent
// again, so that the cluster can free their responses.
func (n *Node) RenewSession(ctx context.Context, id SessionID, delivered ...uint64) error {
	if len(delivered) > kv.Slots {
		return consensus.NotApplied(fmt.Errorf("delivered: %w: %d numbers (limit %d)", ErrTooLarge, len(delivered), kv.Slots))
	}
	return n.changeSession(ctx, id, kv.Command{Op: kv.OpRenewSession, Delivered: delivered})
}

// CloseSession closes a session. The cluster rejects all later writes in this session. Closing an
// unknown or expired session is not an error.
func (n *Node) CloseSession(ctx context.Context, id SessionID) error {
	return n.changeSession(ctx, id, kv.Command{Op: kv.OpCloseSession})
}

// changeSession executes a command that opens, renews or closes a session.
func (n *Node) changeSession(ctx context.Context, id SessionID, cmd kv.Command) error {
	cmd.ID.Session = kv.SessionID(id)
	res, err := n.Group.CommitAsLeader(ctx, &cmd)
	switch {
	case err != nil:
		return err
	case res.Status == kv.StatusSessionUnknown:
		// resultOf would report an unknown outcome, which is right only for writes.
		return consensus.NotApplied(ErrSessionUnknown)
	}
	_, err = n.resultOf(&res)
	return err
}

// validate returns an error that names the first field with an invalid value.
func (id *DedupID) validate() error {
	_, numberInSeries := kv.ParseSeries(id.Key)
	switch {
	case numberInSeries == 0 && bytes.HasPrefix(id.Key, []byte(kv.SeriesPrefix)):
		return fmt.Errorf("idempotency key: %w: %q: want %sID:NUMBER with NUMBER at least 1, or a different prefix",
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

// addTo sets the deduplication id of a command, and a hash by which the cluster notices that the
// deduplication id is reused for another write. An optimistic transaction may differ between
// retries. So Update passes the client's request for the hash, and a transaction that is still
// empty. A put or a delete with only a sequence number needs no hash here, because the state machine
// computes its checksum.
func (id *DedupID) addTo(c *kv.Command, request []byte) {
	if id.Sequence == 0 && len(id.Key) == 0 {
		return
	}
	var sum kv.Fingerprint
	if c.Op == kv.OpTxn {
		c.Txn.Checksum = 0 // an earlier call for the same write has set it
		all := sha256.Sum256(kv.AppendCommand(request, c))
		sum = kv.Fingerprint(all[:])
		c.Txn.Checksum = max(1, binary.BigEndian.Uint32(sum[:])) // a session stores only these 4 bytes
	} else if len(id.Key) > 0 {
		sum = fingerprint(c)
	}
	c.ID = kv.DedupID{Session: kv.SessionID(id.Session), Sequence: id.Sequence, Key: id.Key}
	if len(id.Key) == 0 {
		return
	}
	c.ID.Fingerprint = sum
	if bytes.HasPrefix(id.Key, []byte(kv.SeriesPrefix)) {
		// A series' record omits the text after the number, which distinguishes otherwise identical
		// writes.
		withKey := sha256.Sum256(append(sum[:], id.Key...))
		c.ID.Fingerprint = kv.Fingerprint(withKey[:])
	}
	if len(id.Scope) > 0 {
		scope := sha256.Sum256(id.Scope)
		c.ID.Scope = kv.Scope(scope[:])
	}
}

// fingerprint returns a hash of a write, by which the cluster notices that an idempotency key is
// used for another write. All versions must compute the same hash, so it does not depend on the
// format of the log. It covers the operation, the condition with its revisions, the key, the value
// and any TTL. Numbers take 8 bytes, and the length precedes the key and the value.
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
	if c.TTL != 0 {
		h.Write(binary.BigEndian.AppendUint64(head[:0], c.TTL))
	}
	return kv.Fingerprint(h.Sum(nil))
}
