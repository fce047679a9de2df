package checker

import (
	"fmt"
	"maps"
	"strconv"
	"strings"

	"github.com/dengine/dengine/test/chaos/history"
)

// A wheel is a group of keys whose contents can be computed from a step counter. Each step is a
// single transaction; see WheelStep. Between steps, a wheel only changes when one of its leases
// expires.
const (
	WheelCounter  = "counter" // suffix of the key that holds the step count
	wheelSpokes   = 7         // number of keys written in rotation
	liveSpokes    = 4         // number of spokes that exist at any one time
	stepsPerLease = 4
	leaseName     = "lease"
)

// WheelStep returns the changes made by step n, counting from 1. The keys in put are set to n, and
// deleted is removed. If lease is not empty, it is set to n with a TTL, which must be the same for
// all leases.
func WheelStep(wheel string, n int) (put []string, deleted, lease string) {
	spoke := func(n int) string { return wheel + "spoke" + strconv.Itoa(n%wheelSpokes) }
	if n%stepsPerLease == 0 {
		lease = fmt.Sprintf("%s%s%09d", wheel, leaseName, n)
	}
	return []string{wheel + WheelCounter, spoke(n)}, spoke(n + wheelSpokes - liveSpokes), lease
}

// WheelState derives a wheel's step count and number of expired leases from its keys and values. It
// returns an error if they are not a valid wheel state.
func WheelState(wheel string, values map[string]string) (steps, expired int, err error) {
	steps = history.Number(values[wheel+WheelCounter])
	expired = steps / stepsPerLease
	for key := range values {
		if strings.HasPrefix(key, wheel+leaseName) {
			expired--
		}
	}

	want := map[string]string{}
	for n := max(1, min(steps-liveSpokes, expired*stepsPerLease)); n <= steps; n++ {
		put, deleted, lease := WheelStep(wheel, n)
		for _, key := range put {
			want[key] = strconv.Itoa(n)
		}
		delete(want, deleted)
		if lease != "" && n/stepsPerLease > expired { // leases expire oldest first
			want[lease] = strconv.Itoa(n)
		}
	}

	if !maps.Equal(values, want) {
		return steps, expired, fmt.Errorf("the keys %v match no state the cluster could have been in: want %v", values, want)
	}
	return steps, expired, nil
}

// Mirrors checks the copies of wheels that clients maintain using the "since" parameter. A complete
// copy is recorded as a scan. It must match a state that really existed, and reflect every step and
// expiry that any operation had observed before the copy's last page was requested.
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
			return &Finding{Key: o.Key, Description: fmt.Sprintf("client %d at %s, at %v: %v", o.Client, o.Target, o.Return, err)}
		}

		// Treat the scan as two reads, one of the expiry count and one of the step counter.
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
	return checkEachKey(expiries, checkExpiries)
}

// checkExpiries checks that no read sees fewer expired leases than an earlier read did.
func checkExpiries(reads history.History) string {
	floor := newWatermark(reads, func(o history.Op) (int, bool) { return history.Number(o.Value), true })
	for _, o := range reads {
		if earlier := floor.before(o.Call); history.Number(o.Value) < earlier {
			return fmt.Sprintf("client %d at %s, in a read that started at %v: saw %s expired leases, but %d had already expired",
				o.Client, o.Target, o.Call, o.Value, earlier)
		}
	}
	return ""
}
