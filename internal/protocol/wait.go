package protocol

import "time"

// ArgWait is the query parameter that turns a read into a long poll. Its value is the maximum time
// to wait for a change.
const ArgWait = "wait"

// MaxWait caps the duration of a long poll, keeping it below the 30s timeout that many proxies use.
const MaxWait = 25 * time.Second

// HeaderWaited carries the number of milliseconds that a long poll has already spent waiting on
// another node.
const HeaderWaited = "Dengine-Waited"

// ParseWait parses the value of ArgWait, capping it at MaxWait. It returns false if the value is
// invalid.
func ParseWait(text string) (time.Duration, bool) {
	wait, err := time.ParseDuration(text)
	if err != nil || wait < time.Millisecond {
		return 0, false
	}
	return min(wait, MaxWait), true
}
