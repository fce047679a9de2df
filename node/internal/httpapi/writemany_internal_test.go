package httpapi

import (
	"encoding/json"
	"errors"
	"testing"

	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/google/go-cmp/cmp"
)

func TestBatchErrorSaysWhetherWritesMayHaveBeenApplied(t *testing.T) {
	t.Parallel()
	item := func(index uint64, err error) *batchItem {
		return &batchItem{Outcome: engine.Outcome{Result: engine.Result{Index: index}, Err: err}}
	}
	applied := item(7, nil)
	reused := item(7, consensus.Unknown(engine.ErrKeyReused))
	overShare := item(0, consensus.NotApplied(consensus.ErrKeyShareExceeded))
	rejected := item(0, consensus.NotApplied(consensus.ErrNotLeader))
	lost := item(0, consensus.Unknown(consensus.ErrClosed))

	for name, tt := range map[string]struct {
		items []*batchItem
		want  error
	}{
		"individual failures":    {[]*batchItem{applied, reused, overShare}, nil},
		"all rejected":           {[]*batchItem{rejected, overShare}, consensus.ErrNotApplied},
		"applied, then rejected": {[]*batchItem{applied, rejected}, consensus.ErrOutcomeUnknown},
		"rejected, then applied": {[]*batchItem{rejected, applied}, consensus.ErrOutcomeUnknown},
		"one lost":               {[]*batchItem{rejected, lost, rejected}, consensus.ErrOutcomeUnknown},
	} {
		err := batchError(tt.items)
		if !errors.Is(err, tt.want) {
			t.Errorf("%s: error = %v, want %v", name, err, tt.want)
		}
		if errors.Is(err, consensus.ErrOutcomeUnknown) && errors.Is(err, consensus.ErrNotApplied) {
			t.Errorf("%s: error %v wraps both ErrOutcomeUnknown and ErrNotApplied, want at most one", name, err)
		}
	}
}

func TestOnlyResultFromLogSettlesBatchedWriteInDoubt(t *testing.T) {
	t.Parallel()
	item := &batchItem{Outcome: engine.Outcome{Err: consensus.Unknown(consensus.ErrNoLeader)}}

	item.setOutcome(engine.Result{}, consensus.NotApplied(consensus.ErrNoLeader))
	if !errors.Is(item.Err, consensus.ErrOutcomeUnknown) {
		t.Errorf("error after a rejected retry = %v, want ErrOutcomeUnknown", item.Err)
	}

	item.setOutcome(engine.Result{Index: 7}, nil)
	if item.Err != nil {
		t.Errorf("error after a successful retry = %v, want nil", item.Err)
	}
}

// FuzzBatch checks that the parser splits a batch as encoding/json does, and that no write affects
// how another is parsed.
func FuzzBatch(f *testing.F) {
	f.Add(`{"writes":[{"idempotency_key":"1","put":"a","value":"\n","ttl":"1s"},{"idempotency_key":"2","delete_base64":"/w=="}]}`)
	f.Add(`{"writes":[{"x":["]}"]}, 1 ,{"idempotency_key":"1","if":[{"key":"a","exists":true}],"then":[{"add":"a","by":1}]}]}`)
	f.Add(`{"writes":[{"put":}]}`)
	token, err := new(access.Security).Tokens.Find(nil)
	if err != nil {
		f.Fatal(err)
	}
	r := &request{token: token}

	f.Fuzz(func(t *testing.T, body string) {
		items, err := r.decodeBatch([]byte(body))
		if err != nil {
			return
		}
		var want struct{ Writes []json.RawMessage }
		if err := json.Unmarshal([]byte(body), &want); err != nil {
			t.Fatalf("decodeBatch accepted invalid JSON: %v", err)
		}
		if len(items) != len(want.Writes) {
			t.Fatalf("decodeBatch returned %d writes, want %d", len(items), len(want.Writes))
		}

		for i, item := range items {
			alone, err := r.decodeBatch([]byte(`{"writes":[` + string(want.Writes[i]) + `]}`))
			if err != nil {
				t.Fatalf("decoding a batch that contains only write %d: %v", i, err)
			}
			if (item.invalid == nil) != (alone[0].invalid == nil) {
				t.Errorf("write %d: error = %v, want %v", i, item.invalid, alone[0].invalid)
			}
			if diff := cmp.Diff(alone[0].write, item.write, cmp.AllowUnexported(engine.Condition{})); diff != "" {
				t.Errorf("write %d decodes differently alone and in a batch (-alone +batched):\n%s", i, diff)
			}
		}
	})
}
