package httpapi

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/protocol/kvbinary"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
)

// isBinary reports whether the request's body is in the binary form.
func (r *request) isBinary() bool {
	return http1.IsMediaType(r.fields[fieldContentType], kvbinary.MediaType)
}

// binaryError converts an error from package kvbinary to one of ours.
func binaryError(err error) error {
	if errors.Is(err, kvbinary.ErrTooMany) {
		return fmt.Errorf("body: %w: %w; split the request", engine.ErrTooLarge, err)
	}
	return fmt.Errorf("body: %w: %w", engine.ErrBadInput, err)
}

// decodeBinaryBatch is like decodeJSONBatch for the binary form.
func (r *request) decodeBinaryBatch(body []byte) ([]*batchItem, error) {
	writes, err := kvbinary.ParseWrites(body, maxBatchWrites, maxTxnElements)
	if err != nil {
		return nil, binaryError(err)
	}

	storage := make([]batchItem, len(writes))
	items := make([]*batchItem, len(writes))
	for i := range writes {
		items[i] = &storage[i]
		items[i].invalid = r.convertWrite(&writes[i], &items[i].write)
	}
	return items, nil
}

// convertWrite is like decodeBatchWrite for the binary form.
func (r *request) convertWrite(from *kvbinary.Write[[]byte], w *engine.Write) (err error) {
	w.DedupID.Key, err = parseIdempotencyKey(from.IdempotencyKey)
	if err != nil {
		return err
	}
	if from.IsTxn {
		w.Txn, err = r.convertTxn(from.Ops)
		return err
	}

	op := &from.Ops[0]
	w.Key, w.Value, w.TTL, w.Delete = op.Key, op.Value, op.TTL, op.Kind == kvbinary.Delete
	return cmp.Or(r.checkPlainWrite(w), checkOptionalTTL(w.TTL))
}

// convertTxn adds the conditions first, as if "if" preceded "then". The order matters because a
// touch adds a check too, and a retry in JSON must have the same fingerprint.
func (r *request) convertTxn(ops []kvbinary.Op[[]byte]) (*kv.Txn, error) {
	t := new(kv.Txn)
	for _, op := range ops {
		if op.Kind != kvbinary.If {
			continue
		}
		c := kv.Check{Range: kv.Range{Key: string(op.Key)}}
		if op.ETag != 0 {
			c.Summary = kv.ExistingKey(op.ETag)
		}
		if err := r.addCheck(t, c); err != nil {
			return nil, err
		}
	}

	for _, op := range ops {
		if op.Kind == kvbinary.If {
			continue
		}
		c, err := convertChange(&op)
		if err != nil {
			return nil, err
		}
		if err := r.addChange(t, c); err != nil {
			return nil, err
		}
	}
	return t, validateTxn(t)
}

var changeKinds = [...]kv.ChangeKind{
	kvbinary.Put:          kv.ChangePut,
	kvbinary.Delete:       kv.ChangeDelete,
	kvbinary.DeletePrefix: kv.ChangeDeletePrefix,
	kvbinary.DeleteAll:    kv.ChangeDeletePrefix,
	kvbinary.Add:          kv.ChangeAdd,
	kvbinary.Touch:        kv.ChangeTouch,
}

func convertChange(op *kvbinary.Op[[]byte]) (kv.Change, error) {
	c := kv.Change{Kind: changeKinds[op.Kind], Key: op.Key, Value: op.Value, Delta: op.By, TTL: uint64(op.TTL)}
	switch {
	case op.Kind == kvbinary.DeletePrefix && len(op.Key) == 0:
		return c, badInput("prefix", "it is empty, which matches every key; use operation %d if you mean to delete them all", kvbinary.DeleteAll)
	case op.Kind == kvbinary.Touch:
		return c, txn.CheckTTL(op.TTL)
	}
	return c, checkOptionalTTL(op.TTL)
}

func checkOptionalTTL(ttl time.Duration) error {
	if ttl == 0 {
		return nil
	}
	return txn.CheckTTL(ttl)
}

// binaryResult is like appendResult for the binary form.
func binaryResult(resp *Response) kvbinary.Result {
	result := kvbinary.Result{
		Status:         resp.Status,
		Replayed:       resp.replayed,
		OutcomeUnknown: resp.Outcome == protocol.OutcomeUnknown,
		ETag:           uint64(resp.etag),
		Body:           resp.Body,
	}
	if resp.Problem != nil {
		result.Body = resp.Problem.Body()
	} else if bytes.Equal(resp.Body, emptyObject) {
		result.Body = nil
	}
	return result
}
