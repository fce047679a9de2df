package httpapi

import (
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strconv"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
)

// dedupID returns the deduplication id of a write.
func (r *request) dedupID() (id engine.DedupID, err error) {
	session := r.fields[fieldSession]
	sequence := r.fields[fieldSequence]
	if session != nil || sequence != nil {
		id.Session, err = parseSession(session)
		if err != nil {
			return id, err
		}
		id.Sequence, err = parseNumber(protocol.HeaderSequence, sequence, 1)
		if err != nil {
			return id, err
		}
	}
	if key := r.fields[fieldIdempotencyKey]; key != nil {
		id.Scope = r.idempotencyScope()
		id.Key, err = parseIdempotencyKey(key)
	}
	return id, err
}

// idempotencyScope returns the namespace of the client's idempotency keys.
func (r *request) idempotencyScope() []byte {
	if r.token.Name == access.Anonymous {
		return r.fields[fieldAuthorization]
	}
	// A token's secret can change between retries, so the scope uses its name. Headers cannot
	// contain a line break, so no other client can have this scope.
	return []byte("\n" + r.token.Name)
}

func parseSession(value []byte) (id engine.SessionID, err error) {
	digits := hex.EncodedLen(len(id))
	if len(value) != digits {
		return id, badInput(protocol.HeaderSession, "want the session's ID (%d hex digits)", digits)
	}
	if _, err := hex.Decode(id[:], value); err != nil { // the text of err would show the session
		return id, badInput(protocol.HeaderSession, "not hexadecimal")
	}
	return id, nil
}

func parseNumber(name string, value []byte, lowest uint64) (uint64, error) {
	n, err := strconv.ParseUint(string(value), 10, 64)
	if err != nil || n < lowest {
		return 0, badInput(name, "%q: want an integer of at least %d", value, lowest)
	}
	return n, nil
}

// parseDelivered reads protocol.HeaderDelivered, which is nil if the request does not have it.
func parseDelivered(list []byte) (numbers []uint64, err error) {
	if list == nil {
		return nil, nil
	}
	for text := range bytes.SplitSeq(list, []byte(",")) {
		if len(numbers) == protocol.MaxDelivered {
			return nil, badInput(protocol.HeaderDelivered, "want at most %d numbers in one request", protocol.MaxDelivered)
		}
		number, err := parseNumber(protocol.HeaderDelivered, bytes.TrimSpace(text), 1)
		if err != nil {
			return nil, err
		}
		numbers = append(numbers, number)
	}
	return numbers, nil
}

// parseIdempotencyKey reads a key. Most clients send bare keys, and the IETF draft has quoted ones
// (draft-ietf-httpapi-idempotency-key-header). Both forms name the same key.
func parseIdempotencyKey(value []byte) ([]byte, error) {
	key := value
	if last := len(value) - 1; last > 0 && value[0] == '"' && value[last] == '"' {
		key = value[1:last]
	}
	hasUnprintable := bytes.ContainsFunc(key, func(c rune) bool { return c < ' ' || c > '~' })
	if len(key) == 0 || len(key) > engine.MaxIdempotencyKeyBytes || hasUnprintable {
		return nil, badInput(protocol.HeaderIdempotencyKey,
			"want 1 to %d ASCII characters", engine.MaxIdempotencyKeyBytes)
	}
	return key, nil
}

var errSessionShare = fmt.Errorf("%w: this client has opened most of the sessions: %w",
	engine.ErrDeduplicationFull, consensus.ErrNotApplied)

// serveOpen opens a session, and returns its id in the body. Clients then send the id in a header,
// so that no access log has it.
func (a *API) serveOpen(x *httpserver.Exchange, r *request) Response {
	if string(r.fields[fieldSession]) != protocol.NewSession {
		return a.Refuse(badInput(protocol.HeaderSession,
			"want %s; the node generates the session ID", protocol.NewSession))
	}
	if !a.owners.allows(x.Client(), a.node.Config().MaxSessions) {
		return a.Fail(errSessionShare, true)
	}
	s, err := a.node.OpenSession(context.Background())
	if err != nil {
		return a.Fail(err, true)
	}
	a.owners.record(s.ID, x.Client(), s.Timeout)
	session := protocol.Session{
		ID:        hex.EncodeToString(s.ID[:]),
		Slots:     kv.Slots,
		TimeoutMS: s.Timeout.Milliseconds(),
	}
	return a.succeed(mustJSON(json.Marshal(session)))
}

// serveRenew keeps a session from expiring, and frees the responses that its client has received.
func (a *API) serveRenew(x *httpserver.Exchange, r *request) Response {
	id, err := parseSession(r.fields[fieldSession])
	if err != nil {
		return a.Refuse(err)
	}
	delivered, err := parseDelivered(r.fields[fieldDelivered])
	if err != nil {
		return a.Refuse(err)
	}
	if err := a.node.RenewSession(context.Background(), id, delivered...); err != nil {
		return a.Fail(err, true)
	}
	// Only known sessions are recorded, or a client could fill the memory with invented ids.
	a.owners.record(id, x.Client(), a.node.Config().SessionTimeout)
	return a.succeed(emptyObject)
}

// serveClose closes a session.
func (a *API) serveClose(_ *httpserver.Exchange, r *request) Response {
	id, err := parseSession(r.fields[fieldSession])
	if err != nil {
		return a.Refuse(err)
	}
	a.owners.forget(id)
	if err := a.node.CloseSession(context.Background(), id); err != nil {
		return a.Fail(err, true)
	}
	return a.succeed(emptyObject)
}
