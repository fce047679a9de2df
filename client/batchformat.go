package client

import (
	"cmp"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/dengine/dengine/internal/protocol/kvbinary"
)

// batchFormat translates between calls and the request and response that they share.
type batchFormat interface {
	// size returns how much of maxBatchBytes a call takes.
	size(r *request) int
	// combine returns the request for one or more calls.
	combine(calls []*batchedCall) request
	// split stores each call's part of a successful response in the call.
	split(resp response, calls []*batchedCall) error
}

// readFormat batches reads with POST /kv/get?partial.
type readFormat struct {
	level Consistency

	// fit is how many values are expected to fit in a response. The node would omit any others, and
	// their calls would need a second round trip.
	fit atomic.Int32

	largest atomic.Int64 // the size of the latest response's largest value
}

// largeResponseBytes is a little below the size from which a balancer needs a dedicated connection.
const largeResponseBytes = 14 << 10

// If a large value arrives more than maxTransferTime after a batch's first item, the remaining keys are
// read alone. On a slow link, a batch gets no larger a share than a single call, and an omitted key is
// only noticed at its end.
const maxTransferTime = 200 * time.Millisecond

func newReadFormat(level Consistency) *readFormat {
	f := &readFormat{level: level}
	f.fit.Store(maxBatchCalls)
	return f
}

func (f *readFormat) size(r *request) int {
	return max(len(r.op.key)+kvbinary.KeyOverhead, min(maxBatchBytes/int(f.fit.Load()), maxCallBytes))
}

// combine returns a request that finishes each call as soon as its item arrives. Nodes send the
// smallest first, so on a slow link, a small read does not wait for large values.
func (f *readFormat) combine(calls []*batchedCall) request {
	keys := make([]string, 0, len(calls))
	waiting := make(map[string]*batchedCall, len(calls))
	for _, call := range calls {
		call.sameKey = waiting[call.op.key]
		waiting[call.op.key] = call
		if call.sameKey == nil {
			keys = append(keys, call.op.key)
		}
	}

	pages := make([]page, len(keys))
	items := make([]pageItem, len(keys))
	received := 0
	var firstArrival time.Time
	onItem := func(it kvbinary.Item[string]) {
		first := waiting[it.Key]
		if first == nil || first.finished {
			return
		}

		if received == 0 {
			firstArrival = time.Now()
		}
		f.largest.Store(int64(len(it.Value)))
		p := &pages[received]
		p.items = append(items[received:received], pageItem(it))
		received++
		for call := first; call != nil; call = call.sameKey {
			call.resp = response{status: http.StatusOK, page: p}
			call.finish()
		}

		if len(it.Value) > largeCallBytes && time.Since(firstArrival) > maxTransferTime {
			for _, call := range calls {
				call.finish()
			}
		}
	}

	path := "/kv/get?partial&consistency=" + string(f.level)
	if int64(len(keys))*f.largest.Load() > largeResponseBytes {
		path += "&large"
	}
	return request{
		method:    http.MethodPost,
		path:      path,
		body:      string(kvbinary.AppendKeys(nil, keys)),
		isBinary:  true,
		wantsPage: true,
		onItem:    onItem,
	}
}

func (f *readFormat) split(resp response, _ []*batchedCall) error {
	if resp.page == nil {
		return unexpectedResponse("no items")
	}

	// Grow slowly, because a small batch says little about the values in the next one.
	if fit := resp.page.Fit; fit > 0 {
		old := int(f.fit.Load())
		f.fit.Store(int32(min(fit, old+old/4+1, maxBatchCalls)))
	}
	return nil
}

// writeFormat batches writes with POST /kv/batch.
type writeFormat struct{}

func (writeFormat) size(r *request) int {
	size := len(cmp.Or(r.idempotencyKey, r.batchKey)) + kvbinary.WriteOverhead
	for i := range r.ops {
		size += len(r.ops[i].Key) + len(r.ops[i].Value) + kvbinary.OpOverhead
	}
	return size
}

func (writeFormat) combine(calls []*batchedCall) request {
	writes := make([]kvbinary.Write[string], len(calls))
	size := kvbinary.BatchOverhead
	for i, call := range calls {
		// IsTxn must match the call's own request, or a retry would count as a different write.
		writes[i] = kvbinary.Write[string]{IdempotencyKey: cmp.Or(call.idempotencyKey, call.batchKey), IsTxn: call.isTxn, Ops: call.ops}
		size += call.size
	}
	body := kvbinary.AppendWrites(make([]byte, 0, size), writes)

	return request{
		method:   http.MethodPost,
		path:     "/kv/batch?failfast",
		body:     unsafe.String(&body[0], len(body)), // nothing else refers to body
		isBinary: true,
		isWrite:  true,
		// Nodes ignore this key, but it tells proxies that the request is safe to retry.
		idempotencyKey: writes[0].IdempotencyKey,
	}
}

func (writeFormat) split(resp response, calls []*batchedCall) error {
	results, err := kvbinary.ParseResults(resp.body, len(calls))
	if err != nil {
		return unexpectedResponse("no result for each write")
	}

	for i, call := range calls {
		callResp := responseFor(results[i], resp)
		switch {
		case callResp.status == http.StatusOK:
			call.resp = callResp
		case isRetryable(callResp.status) && !mayHaveExecuted(callResp):
			// The write has to wait, for example for a held key. The server itself is healthy.
		default:
			call.resp, call.err = callResp, parseError(callResp)
		}
	}
	return nil
}

// responseFor converts a batch's response into the one that a write would have received alone.
func responseFor(result kvbinary.Result, resp response) response {
	resp.status, resp.etag, resp.body = result.Status, result.ETag, result.Body
	if result.Status == http.StatusOK {
		return resp
	}

	resp.header = resp.header.Clone()
	resp.header.Set("Idempotency-Replayed", strconv.FormatBool(result.Replayed))
	if result.OutcomeUnknown {
		resp.header.Set("Dengine-Outcome", "unknown")
	}
	return resp
}
