package workload

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"time"

	"github.com/dengine/dengine/internal/load/noretry"
	"github.com/dengine/dengine/test/chaos/history"
)

// A client sends operations to one endpoint sequentially, choosing a random workload each time.
type client struct {
	*Load
	here     *place
	writesAt *place // either home or the balancer
	id       int    // replaced after an unknown outcome, since that operation may still be in flight
	made     int    // counter for generating unique values and deduplication IDs
	random   *rand.Rand
	parts    []part
	workload string // name of the workload currently running
}

// An endpoint is an HTTP client for the balancer or a node.
type place struct {
	name string // "lb" or a node name
	noretry.Client
}

// newEndpoint returns an endpoint for t that does not share connections with any other.
func newPlace(t Target) *place {
	return &place{name: t.Name, Client: noretry.Client{Addr: t.Addr, Timeout: Timeout}}
}

// An action performs one workload's operations on behalf of a client.
type part struct {
	workload string
	share    int // relative probability of being chosen
	act      func()
}

func (l *Load) newClient(at *place, r *rand.Rand) *client {
	return &client{Load: l, here: at, writesAt: at, id: l.newID(), random: r}
}

// act runs one of the client's actions, chosen at random by weight.
func (c *client) act() {
	all := 0
	for _, p := range c.parts {
		all += p.share
	}

	n := c.random.IntN(all)
	for _, p := range c.parts {
		if n -= p.share; n < 0 {
			c.workload = p.workload
			p.act()
			return
		}
	}
}

// newValue returns a value that is unique across all clients.
func (c *client) newValue() string {
	c.made++
	return fmt.Sprintf("%d.%d", c.id, c.made)
}

// oneIn returns true with probability 1/n.
func (c *client) chance(n int) bool { return c.random.IntN(n) == 0 }

// send sends the request for o without retrying, and sets o's call and return times.
func (c *client) send(o *history.Op, at *place, method, path string, headers ...string) (noretry.Response, error) {
	o.Workload, o.Client, o.At, o.Call = c.workload, c.id, at.name, c.Now()
	a, err := at.Do(method, path, []byte(o.Value), headers...)
	o.Return = c.Now()
	return a, err
}

// get reads a key and records the read. It returns false if the read failed.
func (c *client) get(at *place, key, query string) (history.Op, bool) {
	o := history.Op{Key: key, Kind: history.Read, Result: history.OK}
	a, err := c.send(&o, at, http.MethodGet, "/kv/"+key+query, "Accept", "application/octet-stream")
	switch {
	case err == nil && a.OK():
		o.Value, o.Tag, o.Writes = string(a.Body), a.ETag, a.Writes
	case err == nil && a.Code() == "key_not_found":
	default:
		c.fail(o, a, err)
		return o, false
	}

	c.note(o)
	return o, true
}

// write sends a put, delete or CAS without retrying, and records it. If the write is rejected, it
// is not recorded and the returned Op has an empty Result.
func (c *client) write(o history.Op, headers ...string) history.Op {
	method := http.MethodPut
	if o.Kind == history.Delete {
		method = http.MethodDelete
	}
	a, err := c.send(&o, c.writesAt, method, "/kv/"+o.Key, headers...)
	return c.ended(o, a, err)
}

// recordWrite sets o's result from the response and adds it to the history, unless the write was
// rejected.
func (c *client) ended(o history.Op, a noretry.Response, err error) history.Op {
	switch outcome := noretry.OutcomeOf(a, err); {
	case outcome == noretry.Acked:
		o.Result, o.Tag, o.Writes = history.OK, a.ETag, a.Writes
	case decided(a, err):
		o.Result = history.Failed
	case outcome == noretry.NotApplied:
		c.fail(o, a, err)
		return o
	default:
		o.Result, o.Return = history.Unknown, history.Never
		c.fail(o, a, err)
		c.id = c.newID()
	}

	c.note(o)
	return o
}

const (
	// retryTimeout limits how long a write is retried. It is far enough below
	// checker.IdempotencyKeyTTL that even a delayed retry arrives before its key expires. Otherwise
	// the retry would be applied as a new write.
	certainFor = 8 * time.Second
	retryPause = 20 * time.Millisecond

	// dropResponseOneIn sets how often a client discards the first response to a write, to simulate
	// losing it.
	lostAnswers = 8
)

// errInDoubt is returned if a write's outcome is still unknown after retryTimeout.
var errInDoubt = errors.New("outcome still unknown after many retries")

// putUntilDecided sends a put using sendUntilDecided and records it.
func (c *client) certain(at *place, o history.Op, headers ...string) history.Op {
	a, err := c.sendUntilDecided(&o, at, http.MethodPut, "/kv/"+o.Key, headers...)
	return c.ended(o, a, err)
}

// sendUntilDecided sends a write with an Idempotency-Key. If the outcome is unknown or the response
// is lost, it retries through the balancer until the outcome is known. o.Call is set to the start
// of the first attempt.
func (c *client) sendUntilDecided(o *history.Op, at *place, method, path string, headers ...string) (noretry.Response, error) {
	headers = append(headers, "Idempotency-Key", c.prefix+"key-"+c.newValue())
	call := c.Now()

	for doubt := false; ; doubt = true {
		a, err := c.send(o, at, method, path, headers...)
		o.Call = call

		lost := !doubt && err == nil && c.chance(lostAnswers)
		switch refused := !doubt && noretry.OutcomeOf(a, err) == noretry.NotApplied; {
		case lost: // retry
		case refused, decided(a, err):
			return a, err
		case o.Return-call > certainFor:
			return noretry.Response{}, errInDoubt
		}

		at = c.front
		time.Sleep(retryPause)
	}
}

// decided reports whether resp is a definitive result from the state machine, and therefore applies
// to every attempt at the write.
func decided(a noretry.Response, err error) bool {
	checkFailed := a.Status == http.StatusPreconditionFailed && a.Outcome == "not-applied"
	bankRefused := a.Status == http.StatusPaymentRequired
	return err == nil && (a.OK() || checkFailed || bankRefused)
}

// replace writes value if the key has not changed since it was read. Half the time, it retries
// until the outcome is known.
func (c *client) replace(seen history.Op, value string) {
	o := history.Op{Key: seen.Key, Kind: history.CAS, Value: value, Expect: seen.Value}
	if c.chance(2) {
		c.write(o, unchanged(seen)...)
		return
	}
	c.certain(c.writesAt, o, unchanged(seen)...)
}

// ifUnchanged returns a precondition header requiring that the key still has the ETag that was
// seen, or still does not exist.
func unchanged(seen history.Op) []string {
	if seen.Value == "" {
		return []string{"If-None-Match", "*"}
	}
	return []string{"If-Match", seen.Tag}
}

// maxPageSize is the largest number of keys requested in one page of a scan.
const mostItems = 1000

// scan reads all keys under prefix in pages of limit keys and records the result. It returns false
// if any page could not be read.
func (c *client) scan(at *place, prefix string, limit int) bool {
	path := fmt.Sprintf("/kv%s&limit=%d&prefix=%s", c.reads.strong(), limit, url.QueryEscape(prefix))
	return c.pages(at, history.Op{Key: prefix}, http.MethodGet, path)
}

// getMany reads several keys under prefix in a single request and records the ones that exist.
func (c *client) getMany(at *place, prefix string, keys []string) bool {
	body, err := json.Marshal(map[string][]string{"keys": keys})
	if err != nil { // marshalling strings cannot fail
		panic(err)
	}
	return c.pages(at, history.Op{Key: prefix, Value: string(body)}, http.MethodPost, "/kv/get"+c.reads.strong())
}

// readPages fetches every page of a result and records them as a single operation.
func (c *client) pages(at *place, o history.Op, method, path string) bool {
	call := c.Now()
	o.Kind, o.Result = history.Scan, history.OK

	for next := path; next != ""; {
		a, err := c.send(&o, at, method, next)
		var page struct { // response to GET /kv or POST /kv/get
			Items []struct {
				history.Item
				Found *bool // only set by POST /kv/get
			}
			Cursor string
		}
		if err == nil && a.OK() {
			err = json.Unmarshal(a.Body, &page)
		}
		if err != nil || !a.OK() {
			c.fail(o, a, err)
			return false
		}

		found := []history.Item{}
		for _, it := range page.Items {
			if it.Found == nil || *it.Found {
				found = append(found, it.Item)
			}
		}
		o.Pages = append(o.Pages, found)
		if next = ""; page.Cursor != "" {
			next = path + "&cursor=" + url.QueryEscape(page.Cursor)
		}
	}

	o.Call, o.Value = call, "" // o.Value held the request body
	c.note(o)
	return true
}
