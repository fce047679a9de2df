package httpapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/protocol/kvbinary"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/kvjson"
	"github.com/dengine/dengine/node/internal/validate"
)

// Size limits for POST /kv/batch.
const (
	maxBatchWrites = 1000
	maxBatchBytes  = 1 << 20
)

// Approximate sizes of one write's result, in bytes.
const (
	putResultBytes   = 48
	errorResultBytes = 256
)

// Limits on forwarding a batch, which takes a goroutine and a call to the leader for each write.
const (
	maxForwarders  = 128      // writes in flight; enough for any batch from the Go client
	forwarderBytes = 16 << 10 // approximate memory for each, mostly stacks
)

// batchItem is one write of a POST /kv/batch request, together with its outcome.
type batchItem struct {
	write   engine.Write
	invalid error // if set, the write is malformed or forbidden and must not be executed
	engine.Outcome
}

// setOutcome records the outcome of an attempt. If an earlier attempt left the write in doubt, only
// a result from the log can settle it.
func (item *batchItem) setOutcome(result engine.Result, err error) {
	if result.Index != 0 || !errors.Is(item.Err, consensus.ErrOutcomeUnknown) {
		item.Result, item.Err = result, err
	}
}

// serveWriteMany serves POST /kv/batch, which executes independent writes. Every write has its own
// idempotency key, so a client or proxy can safely resend the batch or any part of it.
func (a *API) serveWriteMany(x *httpserver.Exchange, r *request) Response {
	id, err := r.dedupID()
	if err != nil {
		return a.Reject(err)
	}
	items, err := r.decodeBatch(x.Body)
	if err != nil {
		return a.Reject(err)
	}
	if size := len(items) * errorResultBytes; size > LargeBodyBytes && !x.Reserve(size) {
		return a.Fail(consensus.NotApplied(errNoMemory), true)
	}

	// A sequence number means that the batch comes from a balancer, which finds the leader itself.
	fromBalancer := id.Sequence != 0
	leading := a.node.Group.Check(consensus.Leading) == nil
	if fromBalancer || leading {
		a.commitItems(items)
	}
	if !fromBalancer && (!leading || a.lostLeadership(items)) {
		a.forwardItems(batchContext(x, r), x, items)
	}

	resp := a.batchResponse(items, id.Sequence, r.isBinary())
	resp.operations = len(items)
	return resp
}

// commitItems executes the valid writes on the leader, using as few log entries as possible. It
// stops early if the batch is bound to fail as a whole.
func (a *API) commitItems(items []*batchItem) {
	writes, ok := a.writesPool.Get().(*engine.Batch)
	if !ok {
		writes = a.node.NewBatch()
	}

	pending := make([]*batchItem, 0, len(items))
	flush := func() error {
		for i, outcome := range writes.Do(context.Background()) {
			pending[i].Outcome = outcome
		}
		err := batchError(pending)
		pending = pending[:0]
		return err
	}

	for _, item := range items {
		if item.invalid != nil {
			continue
		}
		err := writes.Add(item.write)
		if errors.Is(err, consensus.ErrBatchFull) {
			if flush() != nil {
				return
			}
			err = writes.Add(item.write)
		}

		switch {
		case errors.Is(err, consensus.ErrHeld):
			item.Err = consensus.NotApplied(err)
		case err != nil:
			item.Err = err
		default:
			pending = append(pending, item)
		}
	}
	_ = flush() // the error is recorded in the items

	// Growing a new buffer for each batch of documents would take up to 8% of the leader's CPU time.
	// This is not deferred, because a panic could leave writes in the batch.
	a.writesPool.Put(writes)
}

// lostLeadership reports whether commitItems failed because this node has lost its leadership or is
// transferring it.
func (a *API) lostLeadership(items []*batchItem) bool {
	if batchError(items) == nil {
		return false
	}

	rejected := slices.ContainsFunc(items, func(item *batchItem) bool {
		return errors.Is(item.Err, consensus.ErrNotLeader) || errors.Is(item.Err, consensus.ErrNoLeader)
	})
	return rejected || a.node.Group.Check(consensus.Leading) != nil
}

// batchContext is like writeContext, but also applies the failfast parameter.
func batchContext(x *httpserver.Exchange, r *request) context.Context {
	if !r.query.flag(protocol.ArgFailFast) {
		return writeContext(x)
	}

	start := time.Now()
	return consensus.WithRetryCheck(context.Background(), func() error {
		if time.Since(start) >= protocol.FailFastHold {
			return consensus.ErrNoLeader
		}
		return x.Conn().CheckClient()
	})
}

// forwardItems sends the valid writes that have no result yet to the leader, as if each had arrived
// alone. It stops early if the batch is bound to fail as a whole.
func (a *API) forwardItems(ctx context.Context, x *httpserver.Exchange, items []*batchItem) {
	queue := make(chan *batchItem, len(items))
	for _, item := range items {
		if item.invalid == nil && item.Result.Index == 0 {
			queue <- item
		}
	}
	close(queue)

	forwarders := min(len(queue), maxForwarders)
	if size := forwarders * forwarderBytes; size > LargeBodyBytes && !x.Reserve(size) {
		for item := range queue {
			item.setOutcome(engine.Result{}, consensus.NotApplied(errNoMemory))
		}
		return
	}

	var failed atomic.Bool
	var wg sync.WaitGroup
	for range forwarders {
		wg.Go(func() {
			for item := range queue {
				if failed.Load() {
					return
				}
				item.setOutcome(a.node.Do(ctx, item.write))
				if batchError([]*batchItem{item}) != nil {
					failed.Store(true)
				}
			}
		})
	}
	wg.Wait()
}

// batchError returns an error if a write failed because of the node or the cluster, such as a lost
// leader. That fails the whole request, because proxies look only at its status to decide whether
// to retry. The error's outcome is true of every write in the batch.
func batchError(items []*batchItem) error {
	var cause error
	mayBeApplied := false
	for _, item := range items {
		if errors.Is(item.Err, consensus.ErrOutcomeUnknown) && item.Result.Index == 0 {
			return item.Err
		}
		if item.Result.Index != 0 {
			mayBeApplied = true
		} else if item.Err != nil && !isSpecificToWrite(item.Err) {
			cause = item.Err
		}
	}

	if cause != nil && mayBeApplied {
		// Don't wrap the cause, which claims that nothing was applied.
		return consensus.Unknown(errors.New("only part of the batch reached the log"))
	}
	return cause
}

// isSpecificToWrite reports whether err kept a write out of the log for a reason that does not
// affect other writes.
func isSpecificToWrite(err error) bool {
	return errors.Is(err, engine.ErrBadInput) || errors.Is(err, engine.ErrTooLarge) ||
		errors.Is(err, consensus.ErrHeld) || errors.Is(err, consensus.ErrKeyShareExceeded)
}

// batchResponse returns the response to an executed batch. In JSON, it has one result per line.
func (a *API) batchResponse(items []*batchItem, sequence uint64, isBinary bool) Response {
	if err := batchError(items); err != nil {
		return a.Fail(err, true)
	}

	resp := a.okResponse(make([]byte, 0, (len(items)+1)*putResultBytes))
	resp.Sequence = sequence
	resultOf := func(item *batchItem) (result Response) {
		if item.invalid != nil {
			result = a.Reject(item.invalid)
		} else {
			result = a.writeResponse(0, item.write.Txn, &item.Result, item.Err)
		}
		resp.partlyFailed = resp.partlyFailed || result.Status != http.StatusOK
		resp.Index = max(resp.Index, result.Index)
		return result
	}

	if isBinary {
		results := make([]kvbinary.Result, len(items))
		for i, item := range items {
			results[i] = binaryResult(new(resultOf(item)))
		}
		resp.mediaType, resp.Body = kvbinary.MediaType, kvbinary.AppendResults(resp.Body, results)
		return resp
	}

	separator := "{\"results\":[\n"
	for _, item := range items {
		resp.Body = appendResult(append(resp.Body, separator...), new(resultOf(item)))
		separator = ",\n"
	}
	resp.Body = append(resp.Body, "\n]}\n"...)
	return resp
}

// appendResult appends the JSON form of the response that a write would have received alone.
func appendResult(b []byte, resp *Response) []byte {
	b = append(b, `{"status":`...)
	b = strconv.AppendInt(b, int64(resp.Status), 10)
	if resp.etag != 0 {
		var text [24]byte
		b = appendNextField(b, "etag", resp.etag.AppendTo(text[:0]))
	}
	if resp.replayed {
		b = append(b, `,"replayed":true`...)
	}

	// "not-applied" goes only in the header, where a proxy that has retried can retract it.
	if resp.Outcome == protocol.OutcomeUnknown {
		b = append(b, `,"outcome":"unknown"`...)
	}

	body := resp.Body
	if resp.Problem != nil {
		body = resp.Problem.Body()
	}
	if !bytes.Equal(body, emptyObject) {
		b = append(b, `,"body":`...)
		b = append(b, bytes.TrimSpace(body)...)
	}
	return append(b, '}')
}

// decodeBatch parses the body of POST /kv/batch and checks each write's permissions. A bad write is
// marked invalid; an error means that the request as a whole is unusable.
func (r *request) decodeBatch(body []byte) ([]*batchItem, error) {
	decode := r.decodeJSONBatch
	if r.isBinary() {
		decode = r.decodeBinaryBatch
	} else if err := r.requireJSON("POST /kv/batch takes application/json or " + kvbinary.MediaType); err != nil {
		return nil, err
	}
	if r.fields[fieldIfMatch] != nil || r.fields[fieldIfNoneMatch] != nil {
		return nil, badInput("If-Match, If-None-Match", `not supported in a batch; put conditions in "if"`)
	}
	if len(body) > maxBatchBytes {
		return nil, fmt.Errorf("body: %w: %d bytes, at most %d; split the batch",
			engine.ErrTooLarge, len(body), maxBatchBytes)
	}

	items, err := decode(body)
	if err != nil {
		return nil, err
	}
	if len(items) == 0 {
		return nil, badInput("writes", "it is missing or empty")
	}

	scope, unverified := r.idempotencyScope()
	for _, item := range items {
		item.write.DedupID.Scope, item.write.DedupID.Unverified = scope, unverified
	}
	return items, nil
}

func (r *request) decodeJSONBatch(body []byte) (items []*batchItem, err error) {
	err = kvjson.EachField(body, []string{"writes"}, func(o *kvjson.Object, name string) error {
		return o.Elements(name, func() (err error) {
			if len(items) == maxBatchWrites {
				return fmt.Errorf("writes: %w: at most %d elements; split the batch",
					engine.ErrTooLarge, maxBatchWrites)
			}
			item := new(batchItem)
			items = append(items, item)
			item.invalid, err = o.Try(name, func() error { return r.decodeBatchWrite(o, &item.write) })
			return err
		})
	})
	return items, err
}

var batchWriteFields = []string{
	"idempotency_key", "put", "value", argTTL, "delete", "if", "then",
	"put_base64", "value_base64", "delete_base64",
}

var errMalformedBatchWrite = badInput("writes",
	`each element must be one of {"put","value"}, {"delete"} and {"if","then"}`)

// decodeBatchWrite parses an element of "writes" into the same Write as the equivalent PUT, DELETE
// or POST /kv/txn, so that the cluster recognises such a request as a retry.
func (r *request) decodeBatchWrite(o *kvjson.Object, w *engine.Write) error {
	var keys, values int
	err := o.Fields("writes", batchWriteFields, func(o *kvjson.Object, name string) error {
		if name == "if" || name == "then" {
			if w.Txn == nil {
				w.Txn = new(kv.Txn)
			}
			return r.decodeTxnField(o, name, w.Txn)
		}

		text, err := o.Value(name)
		if err != nil {
			return err
		}
		switch name {
		case "idempotency_key":
			w.DedupID.Key, err = parseIdempotencyKey(text)
		case argTTL:
			w.TTL, err = parseTTL(text)
		case "value", "value_base64":
			values++
			w.Value = text
		default:
			keys++
			w.Key = text
			w.Delete = name == "delete" || name == "delete_base64"
		}
		return err
	})
	if err != nil {
		return err
	}
	if w.DedupID.Key == nil {
		return badInput("idempotency_key", "it is missing; every write in a batch needs its own")
	}

	// Generated clients may send an empty list for one that the caller has not set.
	if w.Txn != nil && keys > 0 && len(w.Txn.Checks)+len(w.Txn.Changes) == 0 {
		w.Txn = nil
	}

	hasPutFields := values > 0 || w.TTL != 0
	if w.Txn != nil {
		if keys > 0 || hasPutFields {
			return errMalformedBatchWrite
		}
		return validateTxn(w.Txn)
	}

	isPut := keys == 1 && !w.Delete && values == 1
	isDelete := keys == 1 && w.Delete && !hasPutFields
	if !isPut && !isDelete {
		return errMalformedBatchWrite
	}
	return r.checkPlainWrite(w)
}

// checkPlainWrite checks the key of a put or delete in a batch, as parseAndAuthorize does for a path.
func (r *request) checkPlainWrite(w *engine.Write) error {
	if err := validate.Key(w.Key); err != nil {
		return err
	}
	return r.token.Check(access.Write, w.Key)
}
