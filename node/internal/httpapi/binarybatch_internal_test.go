package httpapi

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/protocol/kvbinary"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// jsonOp returns the element of "if" or "then" that is equivalent to op.
func jsonOp(op kvbinary.Op[[]byte]) map[string]any {
	name := [...]string{"key", "put", "delete", "delete_prefix", "delete_prefix", "add", "touch"}[op.Kind]
	fields := map[string]any{name + "_base64": append([]byte{}, op.Key...)}
	switch {
	case op.Kind == kvbinary.If && op.ETag == 0:
		fields["exists"] = false
	case op.Kind == kvbinary.If:
		fields["etag"] = strconv.FormatUint(op.ETag, 10)
	case op.Kind == kvbinary.Put:
		fields["value_base64"] = op.Value
	case op.Kind == kvbinary.Add:
		fields["by"] = op.By
	case op.Kind == kvbinary.DeletePrefix && len(op.Key) == 0:
		return map[string]any{name: ""}
	}
	if op.TTL != 0 {
		fields["ttl"] = op.TTL.String()
	}
	return fields
}

// parseAlone parses the request that w stands for.
func parseAlone(r request, w kvbinary.Write[[]byte]) (engine.Write, error) {
	r.fields[fieldIdempotencyKey] = w.IdempotencyKey
	r.fields[fieldContentType] = nil
	if w.IsTxn {
		lists := make(map[string][]any)
		for _, op := range w.Ops {
			list := map[bool]string{true: "if", false: "then"}[op.Kind == kvbinary.If]
			lists[list] = append(lists[list], jsonOp(op))
		}
		r.endpoint, _ = lookupRoute([]byte("POST"), []byte("/kv/txn"))
		return r.parseWrite(mustJSON(json.Marshal(lists)))
	}

	op := w.Ops[0]
	method := map[kvbinary.Kind]string{kvbinary.Put: "PUT", kvbinary.Delete: "DELETE"}[op.Kind]
	r.endpoint, r.route = lookupRoute([]byte(method), []byte("/kv/a"))
	r.key = op.Key
	if op.TTL != 0 {
		if err := r.query.parse(fmt.Appendf(nil, "ttl=%dns", op.TTL), r.route.parameters); err != nil {
			return engine.Write{}, err
		}
	}
	if err := r.checkPlainWrite(&engine.Write{Key: op.Key}); err != nil {
		return engine.Write{}, err
	}
	return r.parseWrite(op.Value)
}

// FuzzBinaryBatch checks that each element becomes the same write as its own request would, so that
// either can be a retry of the other.
func FuzzBinaryBatch(f *testing.F) {
	type op = kvbinary.Op[string]
	for _, ops := range [][]op{
		{{Kind: kvbinary.Put, Key: "a", Value: "\xff", TTL: time.Hour}},
		{{Kind: kvbinary.Put, Key: "a", TTL: -time.Hour}},
		{{Kind: kvbinary.Delete, Key: "a"}},
		{{Kind: kvbinary.Delete}},
		{{Kind: kvbinary.DeletePrefix}},
		{{Kind: kvbinary.Touch, Key: "a"}},
		{{Kind: kvbinary.Touch, Key: "a", TTL: time.Second}, {Kind: kvbinary.If, Key: "b", ETag: 7}, {Kind: kvbinary.If, Key: "c"}},
		{{Kind: kvbinary.DeleteAll}, {Kind: kvbinary.DeletePrefix, Key: "a"}, {Kind: kvbinary.Add, Key: "a", By: -1, TTL: time.Hour}},
		{{Kind: kvbinary.Delete, Key: "a"}, {Kind: kvbinary.Put, Key: "a"}},
		{},
	} {
		for _, isTxn := range []bool{false, true} {
			f.Add(kvbinary.AppendWrites(nil, []kvbinary.Write[string]{{IdempotencyKey: "k", IsTxn: isTxn, Ops: ops}}))
		}
	}

	token, err := new(access.Security).Tokens.Find(nil)
	if err != nil {
		f.Fatal(err)
	}
	r := request{token: token}
	r.fields[fieldContentType] = []byte(kvbinary.MediaType)
	r.fields[fieldAuthorization] = []byte("Bearer unverified")

	f.Fuzz(func(t *testing.T, body []byte) {
		items, err := r.decodeBatch(body)
		if err != nil {
			if !isInputError(err) {
				t.Errorf("error = %v, want an input error", err)
			}
			return
		}

		writes, _ := kvbinary.ParseWrites(body, maxBatchWrites, maxTxnElements)
		for i, item := range items {
			alone, err := parseAlone(r, writes[i])
			if (err == nil) != (item.invalid == nil) {
				t.Fatalf("write %d: error = %v in the batch, but %v alone", i, item.invalid, err)
			}
			diff := cmp.Diff(alone, item.write, cmp.AllowUnexported(engine.Condition{}), cmpopts.EquateEmpty())
			if err == nil && diff != "" {
				t.Errorf("write %d (-alone +batched):\n%s", i, diff)
			}
		}
	})
}

func TestPartialReadLimitsDelayOfSmallestValue(t *testing.T) {
	t.Parallel()
	repeat := func(n, size int) []int { return slices.Repeat([]int{size}, n) }
	type result struct{ Kept, Fit int }

	for name, tt := range map[string]struct {
		sizes []int
		want  result
	}{
		"missing keys":          {repeat(3, 0), result{3, 1000}},
		"similar documents":     {repeat(64, 16<<10), result{16, 12}},
		"too much in all":       {repeat(64, 32<<10), result{8, 6}},
		"one value too large":   {[]int{32<<10 + 1}, result{0, 0}},
		"small beside large":    {append(repeat(31, 17<<10), 10), result{16, 11}},
		"small beside enormous": {append(repeat(20, 10), 1<<20), result{20, 1000}},
	} {
		var items []engine.Item
		for _, size := range tt.sizes {
			items = append(items, engine.Item{Value: make([]byte, size)})
		}

		sortBySize(items)
		fit := estimateFit(items)
		kept := omitLargeValues(items)
		if got := (result{len(kept), fit}); got != tt.want {
			t.Errorf("%s: got %+v, want %+v", name, got, tt.want)
		}
		if !slices.IsSortedFunc(kept, func(a, b engine.Item) int { return len(a.Value) - len(b.Value) }) {
			t.Errorf("%s: the values are not in order of size", name)
		}
	}
}
