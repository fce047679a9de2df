package client_test

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// This file contains the scenarios for the values of locks and registrations. TestScenarios runs them.

func lockCarriesValue(f *fixture) {
	first, second, follower := f.connect(f.url), f.connect(f.url), f.connect(f.url)
	follower.want("holder @a", "absent")
	follower.want("watch-holder @a", "ok")
	follower.want("next-holder", "absent")

	value := escape("10.0.0.1\n\xff")
	first.want("lock-with @a "+value+" 0", "ok")
	holder := fmt.Sprint(value, " ", f.get("locks/@a").ETag)
	follower.want("holder @a", holder)
	follower.want("next-holder", holder)

	// A client must not mistake a lock with the same value for its own.
	second.want("lock-with @a "+value+" 0", "lock held")
	second.want("lock @a 3600 0", "lock held")

	next := follower.start("next-holder")
	second.want("lock-with @ab other 0", "ok")
	second.want("release", "ok")
	first.want("release", "ok")
	next("absent")

	second.want("lock @a 3600 0", "ok")
	follower.want("next-holder", fmt.Sprint(" ", f.get("locks/@a").ETag))
}

func lockValueIsLimited(f *fixture) {
	c := f.connect(f.url)
	longest := strings.Repeat("x", client.MaxLockValueBytes)
	c.want("lock-with @a "+longest+"x 60", "error")
	f.wantAbsent("locks/@a")
	c.want("lock-with @a "+longest+" 60", "ok")
}

func registrationKeepsNewValue(f *fixture) {
	c := f.connect(lossyProxy(f, func(*http.Request, string) {}))
	c.want("register @web up 3", "ok")
	c.want("set-registered draining", "ok")
	if got := f.get("@web").Value; got != "draining" {
		f.t.Errorf("value after Set = %q, want draining", got)
	}

	f.do(client.Delete(f.key("@web")))
	f.waitForValue("@web", "draining")
	c.want("unregister", "ok")
	c.want("set-registered up", "error")
	f.wantAbsent("@web")
}

// After an outage, a whole fleet would otherwise rewrite its keys, and each write goes to every watcher.
func lateRenewalKeepsETag(f *fixture) {
	var down atomic.Bool
	var writesAfterOutage atomic.Int64
	url := f.proxy(func(r *http.Request, _ string) action {
		switch {
		case down.Load() && isWrite(r):
			return http.StatusServiceUnavailable
		case down.Load(): // the client reads its key once it has given up on the renewal
			writesAfterOutage.Store(0)
			down.Store(false)
		case isWrite(r):
			writesAfterOutage.Add(1)
		}
		return forward
	})
	c := f.connect(url)
	c.want("register @web up 3", "ok")
	f.waitForValue("@web", "up")

	// Extend the key, so that it survives however slow the machine is.
	down.Store(true)
	touch := fmt.Sprintf(`{"then":[{"touch":%q,"ttl":"1h"}]}`, f.key("@web"))
	if resp, err := harness.Do(http.DefaultClient, http.MethodPost, f.url+"/kv/txn", touch, "Content-Type: application/json"); err != nil || resp.Status != http.StatusOK {
		f.t.Fatalf("extending the key: %+v, %v", resp, err)
	}
	want := f.get("@web").ETag

	harness.Until(f.t, "two more renewals", func() bool { return !down.Load() && writesAfterOutage.Load() >= 2 })
	if got := f.get("@web").ETag; got != want {
		f.t.Errorf("ETag after the outage = %d, want %d as before", got, want)
	}
	c.want("unregister", "ok")
}

func registrationSurvivesRejectedValue(f *fixture) {
	c := f.connect(f.url)
	c.want("register @web up 3", "ok")
	c.want("set-registered x 2000000", "rejected too_large")

	f.do(client.Delete(f.key("@web")))
	f.waitForValue("@web", "up")
	c.want("unregister", "ok")
	f.wantAbsent("@web")
}

func registrationGetsValueAfterOutage(f *fixture) {
	var down atomic.Bool
	url := f.proxy(func(*http.Request, string) action {
		if down.Load() {
			return http.StatusServiceUnavailable
		}
		return forward
	})
	c := f.connectWith(client.Config{URLs: []string{url}, Timeout: time.Second})
	c.want("register @web up 3600", "ok")
	f.waitForValue("@web", "up")

	down.Store(true)
	for _, value := range []string{"busy", "idle", "draining"} {
		c.want("set-registered "+value, "outcome unknown")
	}
	down.Store(false)
	f.waitForValue("@web", "draining")
}

// A release must delete the key even if the client has not yet learnt that its new value was stored.
func releaseDuringSetLeavesNoKey(f *fixture) {
	var dropNext atomic.Bool
	url := f.proxy(func(r *http.Request, body string) action {
		switch {
		case strings.Contains(body, "touch"): // this is how the client would adopt the stored value
			return dropRequest
		case isWrite(r) && dropNext.Swap(false):
			return dropResponse
		}
		return forward
	})

	c := f.connectWith(client.Config{URLs: []string{url}, Timeout: 3 * time.Second})
	c.want("register @web up 3600", "ok")
	f.waitForValue("@web", "up")
	dropNext.Store(true)
	c.want("set-registered draining", "outcome unknown")
	f.waitForValue("@web", "draining")

	c.want("unregister", "ok")
	f.wantAbsent("@web")
}
