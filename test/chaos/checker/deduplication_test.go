package checker

import (
	"testing"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

// response is the response to a write with a deduplication id.
type response struct {
	at       time.Duration // time of the request; the response, if any, arrives at the same time
	result   history.Result
	replayed bool
	tag      string
	writes   uint64
}

func TestDeduplication(t *testing.T) {
	t.Parallel()
	const s, k = SessionLife, KeyLife
	for _, tt := range []struct {
		name      string
		good      bool
		kind      string
		responses []response
		most      uint64 // highest number of writes that a scan may show
	}{
		{"repeat in a session returns the first response", true, InSession, []response{{0, history.OK, false, "1", 1}, {1, history.OK, true, "1", 1}}, 1},
		{"repeat in a session is executed", false, InSession, []response{{0, history.OK, false, "1", 1}, {1, history.OK, false, "2", 2}}, 0},
		{"repeat returns another response", false, InSession, []response{{0, history.OK, false, "1", 1}, {1, history.OK, true, "2", 1}}, 0},
		{"session expires too early", false, InSession, []response{{0, history.OK, false, "1", 1}, {1, history.Failed, false, "", 0}}, 0},
		{"session has expired", true, InSession, []response{{0, history.OK, false, "1", 1}, {s + 1, history.Failed, false, "", 0}}, 1},
		{"session lives longer than promised", true, InSession, []response{{0, history.OK, false, "1", 1}, {s + 1, history.OK, true, "1", 1}}, 1},
		{"expired session executes the write", false, InSession, []response{{0, history.OK, false, "1", 1}, {s + 1, history.OK, false, "2", 2}}, 0},
		{"session expires too early after a use", false, InSession, []response{{0, history.OK, false, "1", 1}, {s - 1, history.OK, true, "1", 1}, {s + 1, history.Failed, false, "", 0}}, 0},
		{"repeat with an unknown outcome", true, InSession, []response{{0, history.OK, false, "1", 1}, {s + 1, history.Unknown, false, "", 0}}, 1},
		{"first write is executed twice", false, InSession, []response{{0, history.OK, false, "1", 2}}, 0},
		{"unknown outcome", true, InSession, []response{{0, history.Unknown, false, "", 0}}, 1},

		{"repeat with a key returns the first response", true, UnderKey, []response{{0, history.OK, false, "1", 1}, {1, history.OK, true, "1", 1}}, 1},
		{"repeat is executed before the key expires", false, UnderKey, []response{{0, history.OK, false, "1", 1}, {k - 1, history.OK, false, "2", 2}}, 0},
		{"expired key counts as a new key", true, UnderKey, []response{{0, history.OK, false, "1", 1}, {k + 1, history.OK, false, "2", 2}}, 2},
		{"write with the new key is repeated by the balancer", true, UnderKey, []response{{0, history.OK, false, "1", 1}, {k + 1, history.OK, true, "2", 2}}, 2},
		{"write with the new key is executed twice", false, UnderKey, []response{{0, history.OK, false, "1", 1}, {k + 1, history.OK, false, "3", 3}}, 0},
		{"key lives longer than promised", true, UnderKey, []response{{0, history.OK, false, "1", 1}, {k + 1, history.OK, true, "1", 1}}, 1},
		{"write with the new key has the old number", false, UnderKey, []response{{0, history.OK, false, "1", 1}, {k + 1, history.OK, true, "2", 1}}, 0},
		{"late repeat with an unknown outcome may be executed", true, UnderKey, []response{{0, history.OK, false, "1", 1}, {k + 1, history.Unknown, false, "", 0}}, 2},
		{"expired key is rejected like a session", false, UnderKey, []response{{0, history.OK, false, "1", 1}, {k + 1, history.Failed, false, "", 0}}, 0},
	} {
		key := "deduplication-" + tt.kind + "1"
		var h history.History
		for i, a := range tt.responses {
			o := history.Op{Key: key, Kind: history.Repeat, Result: a.result, Replayed: a.replayed, Tag: a.tag, Writes: a.writes, Call: a.at, Return: a.at}
			if i == 0 {
				o.Kind = history.Put
			}
			if a.result == history.Unknown {
				o.Return = history.Never
			}
			h = append(h, o)
		}
		if f := Deduplication(h); (f == nil) != tt.good {
			t.Errorf("%s: %+v, want good %t", tt.name, f, tt.good)
		}
		for extra := range uint64(2) {
			seen := history.Op{Key: "deduplication-", Kind: history.Scan, Pages: [][]history.Item{{{Key: key, Value: "v", Writes: tt.most + extra}}}}
			if f := Deduplication(append(h[:len(h):len(h)], seen)); tt.good && (f == nil) != (extra == 0) {
				t.Errorf("%s, seen with %d writes: got %+v, want a finding only beyond %d", tt.name, tt.most+extra, f, tt.most)
			}
		}
	}
}
