package checker

import (
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

// response describes the result of a deduplicated write or one of its retries.
type response struct {
	at       time.Duration // used as both the call time and the return time
	result   history.Result
	replayed bool
	tag      string
	writes   uint64
}

func TestCheckerDetectsMishandledRetries(t *testing.T) {
	t.Parallel()
	const s, k = SessionTTL, IdempotencyKeyTTL
	first := response{0, history.OK, false, "1", 1}

	for _, tt := range []struct {
		name      string
		valid     bool
		kind      string
		responses []response
		maxWrites uint64 // highest write count that a scan may return
	}{
		{"retry in a session returns the first response", true, SessionMarker, []response{first, {1, history.OK, true, "1", 1}}, 1},
		{"retry in a session is executed", false, SessionMarker, []response{first, {1, history.OK, false, "2", 2}}, 0},
		{"retry returns a different response", false, SessionMarker, []response{first, {1, history.OK, true, "2", 1}}, 0},
		{"session expires too early", false, SessionMarker, []response{first, {1, history.Failed, false, "", 0}}, 0},
		{"session has expired", true, SessionMarker, []response{first, {s + 1, history.Failed, false, "", 0}}, 1},
		{"session outlives its TTL", true, SessionMarker, []response{first, {s + 1, history.OK, true, "1", 1}}, 1},
		{"expired session executes the write", false, SessionMarker, []response{first, {s + 1, history.OK, false, "2", 2}}, 0},
		{"session expires too early after a use", false, SessionMarker,
			[]response{first, {s - 1, history.OK, true, "1", 1}, {s + 1, history.Failed, false, "", 0}}, 0},
		{"retry with an unknown outcome", true, SessionMarker, []response{first, {s + 1, history.Unknown, false, "", 0}}, 1},
		{"first write is executed twice", false, SessionMarker, []response{{0, history.OK, false, "1", 2}}, 0},
		{"unknown outcome", true, SessionMarker, []response{{0, history.Unknown, false, "", 0}}, 1},

		{"retry with a key returns the first response", true, KeyMarker, []response{first, {1, history.OK, true, "1", 1}}, 1},
		{"retry is executed before the key expires", false, KeyMarker, []response{first, {k - 1, history.OK, false, "2", 2}}, 0},
		{"expired key counts as a new key", true, KeyMarker, []response{first, {k + 1, history.OK, false, "2", 2}}, 2},
		{"write with the new key is retried by the balancer", true, KeyMarker,
			[]response{first, {k + 1, history.OK, true, "2", 2}}, 2},
		{"write with the new key is executed twice", false, KeyMarker, []response{first, {k + 1, history.OK, false, "3", 3}}, 0},
		{"key outlives its TTL", true, KeyMarker, []response{first, {k + 1, history.OK, true, "1", 1}}, 1},
		{"write with the new key has the old write count", false, KeyMarker,
			[]response{first, {k + 1, history.OK, true, "2", 1}}, 0},
		{"late retry with an unknown outcome may be executed", true, KeyMarker,
			[]response{first, {k + 1, history.Unknown, false, "", 0}}, 2},
		{"expired key is rejected like a session", false, KeyMarker, []response{first, {k + 1, history.Failed, false, "", 0}}, 0},
	} {
		key := "deduplication-" + tt.kind + "1"
		var h history.History
		for i, resp := range tt.responses {
			o := history.Op{
				Key: key, Kind: history.Retry, Result: resp.result, Replayed: resp.replayed,
				ETag: resp.tag, Writes: resp.writes, Call: resp.at, Return: resp.at,
			}
			if i == 0 {
				o.Kind = history.Put
			}
			if resp.result == history.Unknown {
				o.Return = history.Never
			}
			h = append(h, o)
		}

		wantValid(t, tt.name, Deduplication(h), tt.valid)

		// A scan may return a write count of maxWrites, but no higher.
		for extra := range uint64(2) {
			item := history.Item{Key: key, Value: "v", Writes: tt.maxWrites + extra}
			scan := history.Op{Key: "deduplication-", Kind: history.Scan, Pages: [][]history.Item{{item}}}
			f := Deduplication(append(h[:len(h):len(h)], scan))
			if tt.valid {
				wantValid(t, fmt.Sprintf("%s, then a scan with write count %d", tt.name, item.Writes), f, extra == 0)
			}
		}
	}
}
