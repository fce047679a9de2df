package checker

import (
	"fmt"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/dengine/dengine/test/chaos/history"
)

// checkTimeout limits how long porcupine may spend on a history.
const checkTimeout = time.Minute

// Registers checks that the reads, puts, deletes and CAS operations on each key are linearizable.
// If maxStaleness is positive, only the writes must be linearizable, and reads may be stale by up
// to that amount.
func Registers(h history.History, maxStaleness time.Duration) *Finding {
	f := (*Finding)(nil)
	if maxStaleness > 0 {
		f = checkStaleness(h, maxStaleness)
		h = resolveUnknownWrites(h).Filter(func(o history.Op) bool { return o.Kind != history.Read })
	}
	if f == nil {
		f = checkLinearizable(h, checkTimeout)
	}

	if f != nil {
		f.IsRegister = true
	}
	return f
}

// checkLinearizable returns a finding for the first key whose history is not linearizable (Herlihy
// and Wing, 1990).
func checkLinearizable(h history.History, timeout time.Duration) *Finding {
	deadline := time.Now().Add(timeout)
	return checkEachKey(resolveUnknownWrites(h), func(h history.History) string {
		return checkModel(registerModel(), h, deadline, "linearizable")
	})
}

// checkModel checks that h is linearizable with respect to model. property is the name used for the
// guarantee in the violation message. Failing to finish by the deadline also counts as a violation.
func checkModel(model porcupine.Model, h history.History, deadline time.Time, property string) string {
	remaining := max(time.Until(deadline), time.Millisecond) // zero would disable the timeout
	switch porcupine.CheckOperationsTimeout(model, toPorcupine(h), remaining) {
	case porcupine.Illegal:
		return "its history is not " + property
	case porcupine.Unknown:
		return fmt.Sprintf("porcupine could not decide its %d operations in time", len(h))
	}
	return ""
}

// resolveUnknownWrites returns a copy of h in which a write with an unknown outcome is treated as
// complete once its value has been read. This is exact because written values are unique, and it
// eliminates most of porcupine's search.
func resolveUnknownWrites(h history.History) history.History {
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

// registerModel returns the porcupine model for a single key. The state is the key's value, or ""
// if it does not exist. The same history.Op serves as both input and output.
func registerModel() porcupine.Model {
	return porcupine.Model{
		Init:              func() any { return "" },
		Step:              func(state, in, _ any) (bool, any) { return step(state.(string), in.(history.Op)) },
		DescribeOperation: func(in, _ any) string { return in.(history.Op).String() },
		DescribeState:     func(state any) string { return history.FormatValue(state.(string)) },
	}
}

// step reports whether o's result is legal in the given state, and returns the next state.
func step(state string, o history.Op) (bool, string) {
	switch o.Kind {
	case history.Read:
		return o.Value == state, state
	case history.Put, history.Delete:
		return true, valueAfter(o)
	}

	matches := state == o.Expect
	switch {
	case o.Result == history.Unknown && !matches:
		return true, state
	case o.Result == history.Failed:
		return !matches, state
	}
	return matches, o.Value
}

// valueAfter returns the value that the write o leaves in the register.
func valueAfter(o history.Op) string {
	if o.Kind == history.Delete {
		return ""
	}
	return o.Value
}

// Visualize renders one register's history as an HTML file, showing the longest linearizable part.
func Visualize(h history.History, key, file string, timeout time.Duration) error {
	m := registerModel()
	_, info := porcupine.CheckOperationsVerbose(m, toPorcupine(resolveUnknownWrites(h).ByKey()[key]), timeout)
	if err := porcupine.VisualizePath(m, info, file); err != nil {
		return fmt.Errorf("draw the history of %s: %w", key, err)
	}
	return nil
}

// toPorcupine converts one key's history to porcupine's format. Operations that never returned are
// given a return time just after all the others, to keep the visualisation at a readable scale.
func toPorcupine(h history.History) []porcupine.Operation {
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

// checkStaleness returns a finding for the first read that is too stale. A read that starts at time
// t is too stale if a newer write than the one it saw was acknowledged before t - bound. One write
// is newer than another if it started after the other completed.
func checkStaleness(h history.History, bound time.Duration) *Finding {
	return checkEachKey(h, func(h history.History) string {
		acknowledged := h.Filter(history.Op.IsWrite) // writes with unknown outcomes are harmless here, as they never return
		sources := resolveUnknownWrites(h).Filter(history.Op.IsWrite)

		for _, o := range h {
			if o.Kind != history.Read {
				continue
			}
			if violation := checkReadAge(o, sources, acknowledged, bound); violation != "" {
				return violation
			}
		}
		return ""
	})
}

// checkReadAge checks a single read against bound. The value could have come from any write of that
// value or, if the key was missing, from any delete or the initial state.
func checkReadAge(read history.Op, sources, acknowledged history.History, bound time.Duration) string {
	// Find the latest return time of any possible source. The initial state counts as time -1.
	latest, found := time.Duration(-1), read.Value == ""
	for _, w := range sources {
		if valueAfter(w) == read.Value && w.Call < read.Return {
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
