package checker

import (
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

func TestCheckerDetectsFaultyWatches(t *testing.T) {
	t.Parallel()
	h := history.History{
		{Key: "w-counter", Kind: history.CAS, Value: "1", Result: history.OK, Call: 1, Return: 2},
		{Key: "w-counter", Kind: history.CAS, Value: "2", Result: history.OK, Call: 3, Return: 4},
	}
	first := map[string]string{"w-counter": "1", "w-spoke1": "1"}
	second := map[string]string{"w-counter": "2", "w-spoke1": "1", "w-spoke2": "2"}
	mixed := map[string]string{"w-counter": "2", "w-spoke1": "1"}

	for name, tt := range map[string]struct {
		copy history.Copy // follows watcher 1's copy of the second state
		want string
	}{
		"confirmed again":       {history.Copy{Watcher: 1, Values: second, Confirmed: 8}, ""},
		"old, and says so":      {history.Copy{Watcher: 2, Values: first, Confirmed: 3}, ""},
		"older than it claims":  {history.Copy{Watcher: 2, Values: first, Confirmed: 5}, "the counter was already 2"},
		"claims the future":     {history.Copy{Watcher: 1, Values: second, Confirmed: 10}, "in the future"},
		"goes back":             {history.Copy{Watcher: 1, Values: first}, "went back"},
		"mixes two states":      {history.Copy{Watcher: 2, Values: mixed}, "no state"},
		"ends after an outage":  {history.Copy{Watcher: 1, Ended: "EOF", Silence: 10 * time.Second}, ""},
		"ends with a node gone": {history.Copy{Watcher: 1, Ended: "EOF", Silence: 4 * time.Second}, "the watch ended"},
	} {
		tt.copy.Prefix, tt.copy.Seen = "w-", 9
		got := ""
		if f := Watches(h, []history.Copy{{Watcher: 1, Prefix: "w-", Values: second, Seen: 6}, tt.copy}); f != nil {
			got = f.Description
		}
		if !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("%s: the checker reported %q, want %q", name, got, tt.want)
		}
	}
}
