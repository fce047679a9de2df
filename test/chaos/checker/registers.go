package checker

import (
	"fmt"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/dengine/dengine/test/chaos/history"
)

// patience is the time limit for porcupine to check a history.
const patience = time.Minute

// Registers checks that keys which clients read, put, delete and compare-and-set are linearizable. If reads accept an
// age of maxStaleness, the writes must be linearizable, and each read must be recent enough.
func Registers(h history.History, maxStaleness time.Duration) *Finding {
	f := (*Finding)(nil)
	if maxStaleness > 0 {
		f = staleness(h, maxStaleness)
		h = settled(h).Only(func(o history.Op) bool { return o.Kind != history.Read })
	}
	if f == nil {
		f = linearizable(h, patience)
	}
	if f != nil {
		f.Register = true
	}
	return f
}

// linearizable returns a key whose history is not linearizable (Herlihy and Wing, 1990).
func linearizable(h history.History, patience time.Duration) *Finding {
	deadline := time.Now().Add(patience)
	return eachKey(settled(h), func(h history.History) string { return decide(register(), h, deadline, "linearizable") })
}

// decide returns a violation if a history is not linearizable in a model, or "". property is what
// the violation calls that. A history that porcupine cannot decide in time is a violation too.
func decide(model porcupine.Model, h history.History, deadline time.Time, property string) string {
	left := max(time.Until(deadline), time.Millisecond) // 0 would mean no limit
	switch porcupine.CheckOperationsTimeout(model, operations(h), left) {
	case porcupine.Illegal:
		return "its history is not " + property
	case porcupine.Unknown:
		return fmt.Sprintf("porcupine could not decide its %d operations in time", len(h))
	}
	return ""
}

// settled returns a history in which a write of unknown outcome ends when its value is first read: the value cannot be
// read before it is written. This is exact, because each value is written only once, and it saves porcupine most of its
// search.
func settled(h history.History) history.History {
	type value struct{ key, value string }
	seen := map[value]time.Duration{}
	for _, o := range h {
		v := value{o.Key, o.Value}
		if first, ok := seen[v]; o.Kind == history.Read && (!ok || o.Return < first) {
			seen[v] = o.Return
		}
	}
	out := make(history.History, len(h))
	for i, o := range h {
		if first, ok := seen[value{o.Key, o.Value}]; ok && o.Result == history.Unknown && o.Kind != history.Delete {
			o.Result, o.Return = history.OK, max(first, o.Call)
		}
		out[i] = o
	}
	return out
}

// register returns porcupine's model of one key. The state is the key's value, or "" if the key does not exist. Inputs
// and outputs are the same operation.
func register() porcupine.Model {
	return porcupine.Model{
		Init:              func() any { return "" },
		Step:              func(state, in, _ any) (bool, any) { return step(state.(string), in.(history.Op)) },
		DescribeOperation: func(in, _ any) string { return in.(history.Op).String() },
		DescribeState:     func(state any) string { return history.Shown(state.(string)) },
	}
}

// step reports whether an operation can have its result in a state, and returns the next state.
func step(state string, o history.Op) (bool, string) {
	switch o.Kind {
	case history.Read:
		return o.Value == state, state
	case history.Put, history.Delete:
		return true, written(o)
	}
	held := state == o.Expect
	switch {
	case o.Result == history.Unknown && !held:
		return true, state
	case o.Result == history.Failed:
		return !held, state
	}
	return held, o.Value
}

// written returns the value of a register after a write.
func written(o history.Op) string {
	if o.Kind == history.Delete {
		return ""
	}
	return o.Value
}

// Picture draws the history of one register into an HTML file, with the longest part that is linearizable.
func Picture(h history.History, key, file string, patience time.Duration) error {
	m := register()
	_, info := porcupine.CheckOperationsVerbose(m, operations(settled(h).ByKey()[key]), patience)
	if err := porcupine.VisualizePath(m, info, file); err != nil {
		return fmt.Errorf("draw the history of %s: %w", key, err)
	}
	return nil
}

// operations returns the operations of one key in porcupine's format. An operation without an end gets one shortly
// after all others, so that the picture is not compressed.
func operations(h history.History) []porcupine.Operation {
	last := time.Duration(0)
	for _, o := range h {
		last = max(last, o.Call)
		if o.Return != history.Never {
			last = max(last, o.Return)
		}
	}
	out := make([]porcupine.Operation, len(h))
	for i, o := range h {
		out[i] = porcupine.Operation{
			ClientId: o.Client, Input: o, Output: o,
			Call: int64(o.Call), Return: int64(min(o.Return, last+time.Millisecond)),
		}
	}
	return out
}

// staleness returns a read that is too old. If a read starts at t, no write that is later than the one it saw may have
// been acknowledged before t - bound. A write is later if it started after the other one had ended.
func staleness(h history.History, bound time.Duration) *Finding {
	return eachKey(h, func(h history.History) string {
		acknowledged := h.Only(history.Op.IsWrite) // writes of unknown outcome never end
		sources := settled(h).Only(history.Op.IsWrite)
		for _, o := range h {
			if o.Kind != history.Read {
				continue
			}
			if what := stale(o, sources, acknowledged, bound); what != "" {
				return what
			}
		}
		return ""
	})
}

// stale returns why a read is too old, or "". Possible sources of the value are the writes of this value; without a
// value, any delete, or the initial state.
func stale(read history.Op, sources, acknowledged history.History, bound time.Duration) string {
	latest, found := time.Duration(-1), read.Value == "" // latest end of a source; the initial state is before all writes
	for _, w := range sources {
		if written(w) == read.Value && w.Call < read.Return {
			latest, found = max(latest, w.Return), true
		}
	}
	if !found {
		return fmt.Sprintf("client %d: %v, before this value was written", read.Client, read)
	}
	for _, w := range acknowledged {
		if w.Call > latest && w.Return < read.Call-bound {
			return fmt.Sprintf("client %d: %v, started at %v: %v was acknowledged %v before that, and the limit is %v",
				read.Client, read, read.Call, w, read.Call-w.Return, bound)
		}
	}
	return ""
}
