package client

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/protocol/kvbinary"
)

// Op is a condition or a write in a transaction. See [Client.Do].
type Op struct {
	name       string // JSON field that holds the key: "key" for a condition, otherwise the type of write
	key        string
	value      string // only for puts
	ttl        time.Duration
	etag       uint64 // only for conditions
	by         int64  // only for adds
	deletesAll bool   // allows an empty prefix
}

// opNames maps each kind of operation to Op.name.
var opNames = []string{
	kvbinary.If: "key", kvbinary.Put: "put", kvbinary.Delete: "delete", kvbinary.Add: "add", kvbinary.Touch: "touch",
	kvbinary.DeletePrefix: "delete_prefix", kvbinary.DeleteAll: "delete_prefix",
}

func (op Op) binary() kvbinary.Op[string] {
	kind := kvbinary.Kind(slices.Index(opNames, op.name))
	if op.deletesAll {
		kind = kvbinary.DeleteAll
	}
	return kvbinary.Op[string]{Kind: kind, Key: op.key, Value: op.value, ETag: op.etag, By: op.by, TTL: op.ttl}
}

func toBase64(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }

// Result is the result of a single write in a transaction.
type Result struct {
	Key     string // the key or prefix that was written
	ETag    uint64 // for Put and Add, the key's new ETag; unspecified for other writes
	Sum     int64  // for Add, the key's new value
	Deleted int    // for DeletePrefix, the number of keys deleted
}

// If returns a condition that the key has the given ETag. It requires read permission on the key. An
// ETag of 0 is equivalent to [IfAbsent], so the item returned by [Client.Get] makes a valid condition
// even after [ErrNotFound].
func If(key string, etag uint64) Op { return Op{name: "key", key: key, etag: etag} }

// IfAbsent returns a condition that the key does not exist. It requires read permission on the key.
func IfAbsent(key string) Op { return If(key, 0) }

// Put returns a write that stores a value. The key expires after ttl, which must be at least a second,
// or never if ttl is 0. The result contains the new ETag.
func Put(key, value string, ttl time.Duration) Op {
	return Op{name: "put", key: key, value: value, ttl: ttl}
}

// Delete returns a write that removes a key if it exists.
func Delete(key string) Op { return Op{name: "delete", key: key} }

// DeletePrefix returns a write that removes all keys with the given prefix. The result contains the
// number of keys removed. The prefix must not be empty. See [Client.DeletePrefix] for limits.
func DeletePrefix(prefix string) Op { return Op{name: "delete_prefix", key: prefix} }

// DeleteAll is like [DeletePrefix], but removes every key.
func DeleteAll() Op { return Op{name: "delete_prefix", deletesAll: true} }

// Add returns a write that adds n to a key's decimal value. A missing key counts as 0. The result
// contains the sum and the new ETag.
func Add(key string, n int64) Op { return AddWithTTL(key, n, 0) }

// AddWithTTL is like [Add], but if it creates the key, the key expires after ttl, which must be at
// least a second, or never if ttl is 0. An existing key keeps its TTL or stays permanent.
func AddWithTTL(key string, n int64, ttl time.Duration) Op {
	return Op{name: "add", key: key, ttl: ttl, by: n}
}

// Put stores a value and returns its ETag. The key expires after ttl, which must be at least a second,
// or never if ttl is 0. See [Client.Do] for possible errors.
func (c *Client) Put(ctx context.Context, key, value string, ttl time.Duration) (etag uint64, err error) {
	result, err := c.doOne(ctx, Put(key, value, ttl))
	return result.ETag, err
}

// Delete removes a key if it exists. See [Client.Do] for possible errors.
func (c *Client) Delete(ctx context.Context, key string) error {
	_, err := c.Do(ctx, Delete(key))
	return err
}

// DeletePrefix atomically removes all keys with the given prefix and returns how many there were. See
// [Client.Do] for possible errors.
//
// The prefix must not be empty; see [Client.DeleteAll]. If more than 10,000 keys match, DeletePrefix
// fails and removes nothing; use [Client.Scan] and delete the keys in pages instead.
func (c *Client) DeletePrefix(ctx context.Context, prefix string) (deleted int, err error) {
	result, err := c.doOne(ctx, DeletePrefix(prefix))
	return result.Deleted, err
}

// DeleteAll is like [Client.DeletePrefix], but removes every key.
func (c *Client) DeleteAll(ctx context.Context) (deleted int, err error) {
	result, err := c.doOne(ctx, DeleteAll())
	return result.Deleted, err
}

// Add adds n to a key's decimal value and returns the sum. A missing key counts as 0. If the value is
// not a number or the sum overflows, Add fails with the code "not_a_number". See [Client.Do] for other
// errors.
func (c *Client) Add(ctx context.Context, key string, n int64) (sum int64, err error) {
	return c.AddWithTTL(ctx, key, n, 0)
}

// AddWithTTL is like [Client.Add], but if it creates the key, the key expires after ttl. See [AddWithTTL].
func (c *Client) AddWithTTL(ctx context.Context, key string, n int64, ttl time.Duration) (sum int64, err error) {
	result, err := c.doOne(ctx, AddWithTTL(key, n, ttl))
	return result.Sum, err
}

func (c *Client) doOne(ctx context.Context, write Op) (Result, error) {
	results, err := c.Do(ctx, write)
	if err != nil {
		return Result{}, err
	}
	return results[0], nil
}

// Do runs a transaction. If all conditions are met, it executes the writes in order, atomically and
// exactly once. It returns one result per write; conditions do not produce results.
//
// If a condition is not met, Do returns [ErrConditionFailed], and the [Error] lists the failed
// conditions. [ErrOutcomeUnknown] means that the writes may have been executed. Any other
// [ErrUnavailable] or [Error] means that nothing was written.
//
// Once Do has returned or ctx is cancelled, the write cannot overtake any write to the same keys that
// the client starts from then on.
//
// For bulk imports, pass hundreds of writes to each call. This uses far less CPU time per write than
// calling [Client.Put] for each one.
func (c *Client) Do(ctx context.Context, ops ...Op) (results []Result, err error) {
	var keys []keySpan
	for _, op := range ops {
		switch {
		case op.name == "":
			return nil, errors.New("an Op is empty; create it with If, IfAbsent, Put, Delete, DeletePrefix or Add")
		case op.name == "delete_prefix" && op.key == "" && !op.deletesAll:
			return nil, errors.New("the prefix is empty, which matches every key; use DeleteAll if you mean to delete them all")
		case op.name != "key":
			keys = append(keys, keySpan{op.key, op.name == "delete_prefix"})
		}
	}

	err = c.writeInOrder(ctx, keys, func(r request) (err error) {
		r.batcher = c.writes
		results, err = c.transact(ctx, r, ops...)
		return err
	})
	return results, err
}

// writeInOrder calls send with a request that has its own idempotency key, once no abandoned write to
// any of the keys can overtake it.
func (c *Client) writeInOrder(ctx context.Context, keys []keySpan, send func(request) error) (err error) {
	id, pending := c.pool.begin(keys, ctx.Done())
	err = ErrOutcomeUnknown // in case a custom transport panics
	defer func() { c.pool.end(id, keys, err) }()

	r := request{isWrite: true, id: id, idempotencyKey: id.newKey()}
	if err := c.closeAbandoned(ctx, &r, pending, keys); err != nil {
		return err
	}
	return send(r)
}

// isPlain reports whether op can be sent as a plain PUT or DELETE. Proxies may rewrite or reject
// paths that are long or contain escapes, "//" or "..", so such keys are sent in a transaction, as
// are empty values.
func (op Op) isPlain() bool {
	const safe = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789/-_.:@"
	p := "/kv/" + op.key
	return (op.value != "" || op.name == "delete") && len(p) <= maxPathBytes && strings.Trim(p, safe) == "" && path.Clean(p) == p
}

// writePlain sends op as a PUT or DELETE, which is cheaper than a transaction for both client and
// server.
func (c *Client) writePlain(ctx context.Context, r request, op Op) ([]Result, error) {
	r.method = strings.ToUpper(op.name)
	r.path = "/kv/" + op.key
	// Always send a body. Otherwise net/http, here or in a proxy, may silently resend the write.
	r.body = cmp.Or(op.value, "{}")
	if op.ttl != 0 {
		r.path += "?ttl=" + url.QueryEscape(op.ttl.String())
	}

	resp, err := c.send(ctx, r)
	if err != nil {
		return nil, err
	}
	if resp.header.Get("Dengine-Index") == "" {
		return nil, r.unknownOutcome(unexpectedResponse("no Dengine-Index header"))
	}
	return []Result{{Key: op.key, ETag: resp.etag}}, nil
}

// txnResponse is the JSON response to a successful POST /kv/txn.
type txnResponse struct {
	Results []struct {
		ETag    string
		Sum     int64 `json:"value,string"`
		Deleted int
	}
}

// transact executes ops as a transaction, using r's idempotency key and timeouts.
func (c *Client) transact(ctx context.Context, r request, ops ...Op) ([]Result, error) {
	r.isWrite = true
	r.ops = make([]kvbinary.Op[string], len(ops))
	for i, op := range ops {
		r.ops[i] = op.binary()
	}
	if len(ops) == 1 && ops[0].isPlain() {
		return c.writePlain(ctx, r, ops[0])
	}

	var keys []string // one per write
	for _, op := range ops {
		if op.name != "key" {
			keys = append(keys, op.key)
		}
	}

	r.method, r.path, r.isTxn = http.MethodPost, "/kv/txn", true
	resp, err := c.send(ctx, r)
	if err != nil {
		return nil, err
	}

	var body txnResponse
	if json.Unmarshal(resp.body, &body) != nil || body.Results == nil || len(body.Results) != len(keys) {
		return nil, r.unknownOutcome(unexpectedResponse("no result for each write"))
	}

	results := make([]Result, len(keys))
	for i, w := range body.Results {
		results[i] = Result{Key: keys[i], ETag: parseETag(w.ETag), Sum: w.Sum, Deleted: w.Deleted}
	}
	return results, nil
}
