package checker

import (
	"fmt"
	"maps"
	"strconv"
	"strings"

	"github.com/dengine/dengine/test/chaos/history"
)

// A wheel is a group of keys whose state follows from its number of steps. Each step is one
// transaction: see WheelStep. Only the expiry of leases changes a wheel between two steps.
const (
	WheelCounter = "counter" // ends the key that has the number of steps
	wheelSpokes  = 7         // keys that are written in turn
	liveSpokes   = 4         // how many of them exist
	leaseEvery   = 4         // steps
	leaseName    = "lease"
)

// WheelStep returns what step n, from 1, changes: the keys that get the value n, the key that is
// deleted, and a key that gets the value n with a TTL, or "". All leases must have the same TTL.
func WheelStep(wheel string, n int) (put []string, deleted, lease string) {
	spoke := func(n int) string { return wheel + "spoke" + strconv.Itoa(n%wheelSpokes) }
	if n%leaseEvery == 0 {
		lease = fmt.Sprintf("%s%s%09d", wheel, leaseName, n)
	}
	return []string{wheel + WheelCounter, spoke(n)}, spoke(n + wheelSpokes - liveSpokes), lease
}

// WheelState returns the number of steps that the keys of a wheel show, and how many of its leases
// have expired. The error says why no wheel ever has these keys.
func WheelState(wheel string, values map[string]string) (steps, expired int, err error) {
	steps = history.Number(values[wheel+WheelCounter])
	expired = steps / leaseEvery
	for key := range values {
		if strings.HasPrefix(key, wheel+leaseName) {
			expired--
		}
	}
	want := map[string]string{}
	for n := max(1, min(steps-liveSpokes, expired*leaseEvery)); n <= steps; n++ {
		put, deleted, lease := WheelStep(wheel, n)
		for _, key := range put {
			want[key] = strconv.Itoa(n)
		}
		delete(want, deleted)
		if lease != "" && n/leaseEvery > expired { // leases expire in their order
			want[lease] = strconv.Itoa(n)
		}
	}
	if !maps.Equal(values, want) {
		return steps, expired, fmt.Errorf("the keys %v are no state of the cluster: want %v", values, want)
	}
	return steps, expired, nil
}

// Mirrors checks the copies of wheels that clients keep up to date with the parameter since. A complete
// copy counts as a scan. It shows a state that has existed, with all steps and all expiries that any
// operation had seen before the copy's last page was requested.
func Mirrors(h history.History) *Finding {
	var counters, expiries history.History
	for _, o := range h {
		if o.Kind != history.Scan {
			counters = append(counters, o)
			continue
		}
		values := map[string]string{}
		for _, it := range o.Items() {
			values[it.Key] = it.Value
		}
		steps, expired, err := WheelState(o.Key, values)
		if err != nil {
			return &Finding{Key: o.Key, What: fmt.Sprintf("client %d at %s, at %v: %v", o.Client, o.At, o.Return, err)}
		}
		o.Kind = history.Read
		o.Value = strconv.Itoa(expired)
		expiries = append(expiries, o)
		o.Key += WheelCounter
		o.Value = strconv.Itoa(steps)
		counters = append(counters, o)
	}
	if f := Counters(counters); f != nil {
		return f
	}
	return eachKey(expiries, missedExpiry)
}

// missedExpiry describes a read that shows fewer expired leases than an earlier one, or returns "".
func missedExpiry(reads history.History) string {
	least := newWatermark(reads, func(o history.Op) (int, bool) { return history.Number(o.Value), true })
	for _, o := range reads {
		if was := least.before(o.Call); history.Number(o.Value) < was {
			return fmt.Sprintf("client %d at %s, in a read that started at %v: %s leases have expired, but %d had before",
				o.Client, o.At, o.Call, o.Value, was)
		}
	}
	return ""
}
