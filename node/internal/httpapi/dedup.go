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

// dedupID parses a write's deduplication ID from its headers.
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
		id.Scope, id.Unverified = r.idempotencyScope()
		id.Key, err = parseIdempotencyKey(key)
	}
	return id, err
}

// idempotencyScope returns the Scope and Unverified fields of the client's engine.DedupID.
func (r *request) idempotencyScope() (scope []byte, unverified bool) {
	if r.token.Name == access.Anonymous {
		return r.fields[fieldAuthorization], true
	}
	// Use the token's name, since its secret may be rotated between retries. The newline cannot
	// appear in a header, which stops anonymous clients from forging this scope.
	return []byte("\n" + r.token.Name), false
}

func parseSession(value []byte) (id engine.SessionID, err error) {
	digits := hex.EncodedLen(len(id))
	if len(value) != digits {
		return id, badInput(protocol.HeaderSession, "want the session's ID (%d hex digits)", digits)
	}
	if _, err := hex.Decode(id[:], value); err != nil { // don't wrap err, which could leak part of the ID
		return id, badInput(protocol.HeaderSession, "not hexadecimal")
	}
	return id, nil
}

func parseNumber(name string, value []byte, minValue uint64) (uint64, error) {
	n, err := strconv.ParseUint(string(value), 10, 64)
	if err != nil || n < minValue {
		return 0, badInput(name, "%.100q: want an integer of at least %d", value, minValue)
	}
	return n, nil
}

// parseDelivered parses the value of protocol.HeaderDelivered. A nil list means that the header is
// absent.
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

// parseIdempotencyKey validates an idempotency key and strips any surrounding quotes. Most clients
// send bare keys, but draft-ietf-httpapi-idempotency-key-header quotes them, so we treat the two
// forms as equivalent.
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

// serveOpenSession opens a session and returns its ID in the response body. Clients send the ID
// back in a header, which keeps it out of access logs.
func (a *API) serveOpenSession(x *httpserver.Exchange, r *request) Response {
	if string(r.fields[fieldSession]) != protocol.NewSession {
		return a.Reject(badInput(protocol.HeaderSession,
			"want %s; the node generates the session ID", protocol.NewSession))
	}
	if !a.owners.canOpen(x.Client(), a.node.Config().MaxSessions) {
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
	return a.okResponse(mustJSON(json.Marshal(session)))
}

// serveRenewSession extends a session's lifetime and frees the stored responses that the client has
// acknowledged.
func (a *API) serveRenewSession(x *httpserver.Exchange, r *request) Response {
	id, err := parseSession(r.fields[fieldSession])
	if err != nil {
		return a.Reject(err)
	}
	delivered, err := parseDelivered(r.fields[fieldDelivered])
	if err != nil {
		return a.Reject(err)
	}

	if err := a.node.RenewSession(context.Background(), id, delivered...); err != nil {
		return a.Fail(err, true)
	}

	// Record the session only after a successful renewal, or a client could exhaust our memory with
	// bogus IDs.
	a.owners.record(id, x.Client(), a.node.Config().SessionTimeout)
	return a.okResponse(emptyObject)
}

func (a *API) serveCloseSession(_ *httpserver.Exchange, r *request) Response {
	id, err := parseSession(r.fields[fieldSession])
	if err != nil {
		return a.Reject(err)
	}

	a.owners.remove(id)
	if err := a.node.CloseSession(context.Background(), id); err != nil {
		return a.Fail(err, true)
	}
	return a.okResponse(emptyObject)
}
