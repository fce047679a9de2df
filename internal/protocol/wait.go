package protocol

import "time"

// ArgWait is the query parameter with which a read waits for a change, for at most a duration.
const ArgWait = "wait"

// MaxWait is the longest wait. Proxies often have timeouts of 30 s.
const MaxWait = 25 * time.Second

// HeaderWaited has the milliseconds that a read has waited already, at another node.
const HeaderWaited = "Dengine-Waited"

// ParseWait returns how long a read with this value of ArgWait waits, and whether the value is valid.
func ParseWait(text string) (time.Duration, bool) {
	wait, err := time.ParseDuration(text)
	if err != nil || wait < time.Millisecond {
		return 0, false
	}
	return min(wait, MaxWait), true
}
