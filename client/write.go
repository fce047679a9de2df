package client

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"time"
)

// Op is a condition or a write of a transaction. See [Client.Do].
type Op struct {
	key         string
	isCondition bool
	fields      fields // the element of POST /kv/txn
}

type fields = map[string]any

// encode returns JSON, in which bytes become base64.
func encode(f fields) []byte {
	text, _ := json.Marshal(f) // fields have only bytes, texts, numbers and other fields
	return text
}

// If is the condition that a key has an ETag, or with 0, that the key does not exist. It needs the
// right to read the key.
func If(key string, etag uint64) Op {
	op := Op{key: key, isCondition: true, fields: fields{"key_base64": []byte(key)}}
	if etag == 0 {
		op.fields["exists"] = false
	} else {
		op.fields["etag"] = strconv.FormatUint(etag, 10)
	}
	return op
}

// Put stores a value. The key expires after ttl, which is at least a second, or never if ttl is 0.
// The result has the new ETag.
func Put(key, value string, ttl time.Duration) Op {
	op := Op{key: key, fields: fields{"put_base64": []byte(key), "value_base64": []byte(value)}}
	if ttl != 0 {
		op.fields["ttl"] = ttl.String()
	}
	return op
}

// Delete removes a key, if it exists.
func Delete(key string) Op {
	return Op{key: key, fields: fields{"delete_base64": []byte(key)}}
}

// DeletePrefix removes all keys with a prefix. The result's value is their number, in decimal.
func DeletePrefix(prefix string) Op {
	return Op{key: prefix, fields: fields{"delete_prefix_base64": []byte(prefix)}}
}

// Add adds n to a decimal value. A missing key counts as 0. The result has the sum and the new ETag.
func Add(key string, n int64) Op {
	return Op{key: key, fields: fields{"add_base64": []byte(key), "by": n}}
}

// Put stores a value as the function [Put] does, and returns its ETag. The errors are those of Do.
func (c *Client) Put(ctx context.Context, key, value string, ttl time.Duration) (etag uint64, err error) {
	results, err := c.Do(ctx, Put(key, value, ttl))
	if err != nil {
		return 0, err
	}
	return results[0].ETag, nil
}

// Delete removes a key, if it exists. The errors are those of Do.
func (c *Client) Delete(ctx context.Context, key string) error {
	_, err := c.Do(ctx, Delete(key))
	return err
}

// Do executes writes in their order, as one step and once, if all conditions hold. It returns a
// result for each write, and none for a condition.
//
// The error is [ErrConditionFailed] if a condition does not hold, and [ErrUnavailable] if the outcome
// is unknown. After another [Error], nothing was written.
func (c *Client) Do(ctx context.Context, ops ...Op) ([]Item, error) {
	return c.transact(ctx, request{header: http.Header{"Idempotency-Key": {rand.Text()}}}, ops...)
}

// transact sends a transaction with the headers and limits in r.
func (c *Client) transact(ctx context.Context, r request, ops ...Op) ([]Item, error) {
	conditions := []fields{}
	writes := []fields{}
	var keys []string // of the writes
	for _, op := range ops {
		switch {
		case op.fields == nil:
			return nil, errors.New("an Op is empty: make it with If, Put, Delete, DeletePrefix or Add")
		case op.isCondition:
			conditions = append(conditions, op.fields)
		default:
			writes = append(writes, op.fields)
			keys = append(keys, op.key)
		}
	}
	r.path = "/kv/txn"
	r.body = encode(fields{"if": conditions, "then": writes})
	r.isWrite = true
	var body struct{ Results []wireItem }
	if err := c.call(ctx, r, &body); err != nil {
		return nil, err
	}
	if len(body.Results) != len(keys) {
		return nil, unexpected("a wrong number of results")
	}
	results := make([]Item, len(keys))
	for i, w := range body.Results {
		results[i] = w.item()
		results[i].Key = keys[i]
	}
	return results, nil
}
