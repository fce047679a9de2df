package history

import "time"

// A Copy is a watcher's view of the keys under a prefix at one moment.
type Copy struct {
	Watcher int               `json:"watcher"` // numbered like clients
	Target  string            `json:"at"`      // such as "lb (Mirror)"
	Prefix  string            `json:"prefix"`
	Values  map[string]string `json:"values"`

	Seen      time.Duration `json:"seen_ns"`
	Confirmed time.Duration `json:"confirmed_ns"` // it claims to hold every write that was acknowledged before then

	// If the balancer ended the watch, Ended is the error, and Silence is the time since the last event.
	Ended   string        `json:"ended,omitempty"`
	Silence time.Duration `json:"silence_ns,omitempty"`
}
