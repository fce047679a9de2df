package client

import (
	"context"
	"encoding/base64"
	"errors"
	"strconv"
	"strings"
	"time"
)

// Op is a condition or a write of a transaction. See [Client.Do].
type Op struct {
	key         string
	isCondition bool
	element     string // of POST /kv/txn, as JSON
}

// newOp returns an operation whose element has the key in a field with a name. rest is the JSON of the
// further fields, each after a comma. Package json would take a tenth of the CPU time of a write.
func newOp(name, key, rest string) Op {
	return Op{key: key, element: `{"` + name + `_base64":"` + toBase64(key) + `"` + rest + `}`}
}

func toBase64(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }

// ttlField returns the field for a TTL, after a comma, or nothing for 0.
func ttlField(ttl time.Duration) string {
	if ttl == 0 {
		return ""
	}
	return `,"ttl":"` + ttl.String() + `"`
}

// Result is the result of one write of a transaction.
type Result struct {
	Key     string // the key or the prefix of the write
	ETag    uint64 // of Put and Add: the key's new ETag
	Sum     int64  // of Add: the key's new value
	Deleted int    // of DeletePrefix: the number of keys that were deleted
}

// If is the condition that a key has an ETag. It needs the right to read the key. With the ETag 0, it
// is [IfAbsent], so the item from [Client.Get] makes a valid condition also after [ErrNotFound].
func If(key string, etag uint64) Op {
	condition := `,"exists":false`
	if etag != 0 {
		condition = `,"etag":"` + strconv.FormatUint(etag, 10) + `"`
	}
	op := newOp("key", key, condition)
	op.isCondition = true
	return op
}

// IfAbsent is the condition that a key does not exist. It needs the right to read the key.
func IfAbsent(key string) Op { return If(key, 0) }

// Put stores a value. The key expires after ttl, which is at least a second, or never if ttl is 0.
// The result has the new ETag.
func Put(key, value string, ttl time.Duration) Op {
	return newOp("put", key, `,"value_base64":"`+toBase64(value)+`"`+ttlField(ttl))
}

// Delete removes a key, if it exists.
func Delete(key string) Op {
	return newOp("delete", key, "")
}

// DeletePrefix removes all keys with a prefix. The result has their number.
func DeletePrefix(prefix string) Op {
	return newOp("delete_prefix", prefix, "")
}

// Add adds n to a decimal value. A missing key counts as 0. The result has the sum and the new ETag.
func Add(key string, n int64) Op {
	return newOp("add", key, `,"by":`+strconv.FormatInt(n, 10))
}

// Put stores a value, and returns its ETag. The key expires after ttl, which is at least a second, or
// never if ttl is 0. The errors are those of [Client.Do].
func (c *Client) Put(ctx context.Context, key, value string, ttl time.Duration) (etag uint64, err error) {
	results, err := c.Do(ctx, Put(key, value, ttl))
	if err != nil {
		return 0, err
	}
	return results[0].ETag, nil
}

// Delete removes a key, if it exists. The errors are those of [Client.Do].
func (c *Client) Delete(ctx context.Context, key string) error {
	_, err := c.Do(ctx, Delete(key))
	return err
}

// DeletePrefix removes all keys with a prefix in one step, and returns their number. The errors are
// those of [Client.Do].
func (c *Client) DeletePrefix(ctx context.Context, prefix string) (deleted int, err error) {
	results, err := c.Do(ctx, DeletePrefix(prefix))
	if err != nil {
		return 0, err
	}
	return results[0].Deleted, nil
}

// Add adds n to the decimal value of a key, and returns the sum. A missing key counts as 0. The errors
// are those of [Client.Do], with the code "not_a_number" for another value or an overflow.
func (c *Client) Add(ctx context.Context, key string, n int64) (sum int64, err error) {
	results, err := c.Do(ctx, Add(key, n))
	if err != nil {
		return 0, err
	}
	return results[0].Sum, nil
}

// Do executes writes in their order, as one step and once, if all conditions hold. It returns a
// result for each write, and none for a condition.
//
// If a condition does not hold, the error is [ErrConditionFailed], and its [Error] lists the
// conditions. After [ErrOutcomeUnknown], the writes may have been executed. After another
// [ErrUnavailable] or [Error], nothing was written.
func (c *Client) Do(ctx context.Context, ops ...Op) ([]Result, error) {
	s := idleSeries.take()
	results, err := c.transact(ctx, request{idempotencyKey: s.nextKey()}, ops...)
	idleSeries.put(s, err)
	return results, err
}

// transact sends a transaction with the idempotency key and the limits in r.
func (c *Client) transact(ctx context.Context, r request, ops ...Op) ([]Result, error) {
	var conditions, writes []string
	var keys []string // of the writes
	for _, op := range ops {
		switch {
		case op.element == "":
			return nil, errors.New("an Op is empty: make it with If, IfAbsent, Put, Delete, DeletePrefix or Add")
		case op.isCondition:
			conditions = append(conditions, op.element)
		default:
			writes = append(writes, op.element)
			keys = append(keys, op.key)
		}
	}
	r.path = "/kv/txn"
	r.body = []byte(`{"if":[` + strings.Join(conditions, ",") + `],"then":[` + strings.Join(writes, ",") + `]}`)
	r.isWrite = true
	var body struct {
		Results []struct {
			ETag    string
			Sum     int64 `json:"value,string"`
			Deleted int
		}
	}
	if err := c.call(ctx, r, &body); err != nil {
		return nil, err
	}
	if len(body.Results) != len(keys) {
		return nil, unexpected("a wrong number of results")
	}
	results := make([]Result, len(keys))
	for i, w := range body.Results {
		results[i] = Result{Key: keys[i], ETag: parseETag(w.ETag), Sum: w.Sum, Deleted: w.Deleted}
	}
	return results, nil
}
