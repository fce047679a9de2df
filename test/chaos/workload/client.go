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

// client executes one operation after the other at one address, with random choices among all workloads.
type client struct {
	*Load
	here     *place
	writesAt *place // here, or the balancer
	id       int    // changes after an unknown outcome, because the operation may still be running
	made     int    // number of values and deduplication ids created so far
	random   *rand.Rand
	parts    []part
	workload string // workload of the current operation
}

// place is an address to which clients send requests.
type place struct {
	name string // "lb", or the name of a node
	noretry.Client
}

// newPlace returns a target with connections of its own.
func newPlace(t Target) *place {
	return &place{name: t.Name, Client: noretry.Client{Addr: t.Addr, Timeout: Timeout}}
}

// part is a client's part in one workload.
type part struct {
	workload string
	share    int // weight among the parts of the client
	act      func()
}

func (l *Load) newClient(at *place, r *rand.Rand) *client {
	return &client{Load: l, here: at, writesAt: at, id: l.newID(), random: r}
}

// act executes one or a few operations of a random workload.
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

// newValue returns a value that no client has used before.
func (c *client) newValue() string {
	c.made++
	return fmt.Sprintf("%d.%d", c.id, c.made)
}

// chance returns true once in n times on average.
func (c *client) chance(n int) bool { return c.random.IntN(n) == 0 }

// send sends the request of an operation once, and records the times.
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

// write sends a put, a delete or a CAS once, and records it. A rejected write is not recorded, and has no result.
func (c *client) write(o history.Op, headers ...string) history.Op {
	method := http.MethodPut
	if o.Kind == history.Delete {
		method = http.MethodDelete
	}
	a, err := c.send(&o, c.writesAt, method, "/kv/"+o.Key, headers...)
	return c.ended(o, a, err)
}

// ended records the result of a write.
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
	// certainFor is the time for which a write is repeated. It is shorter than checker.KeyLife by more than a request
	// may take to arrive: a repeat after the key has expired would be a new write.
	certainFor = 8 * time.Second
	retryPause = 20 * time.Millisecond
	// lostAnswers is the average number of first responses of which one is ignored, as if it were lost.
	lostAnswers = 8
)

// errInDoubt means that the outcome of a write was still unknown after many repeats.
var errInDoubt = errors.New("outcome still unknown after many repeats")

// certain writes a value with sendUntilDecided, and records the write.
func (c *client) certain(at *place, o history.Op, headers ...string) history.Op {
	a, err := c.sendUntilDecided(&o, at, http.MethodPut, "/kv/"+o.Key, headers...)
	return c.ended(o, a, err)
}

// sendUntilDecided sends a write with an Idempotency-Key. If the outcome is unknown or the response
// is lost, it repeats the request at the balancer until the outcome is known. The recorded start is
// that of the first request.
func (c *client) sendUntilDecided(o *history.Op, at *place, method, path string, headers ...string) (noretry.Response, error) {
	headers = append(headers, "Idempotency-Key", c.prefix+"key-"+c.newValue())
	call := c.Now()
	for doubt := false; ; doubt = true {
		a, err := c.send(o, at, method, path, headers...)
		o.Call = call
		lost := !doubt && err == nil && c.chance(lostAnswers)
		switch refused := !doubt && noretry.OutcomeOf(a, err) == noretry.NotApplied; {
		case lost: // repeat the request
		case refused, decided(a, err):
			return a, err
		case o.Return-call > certainFor:
			return noretry.Response{}, errInDoubt
		}
		at = c.front
		time.Sleep(retryPause)
	}
}

// decided reports whether a response has the outcome of the write in the state machine, for any of the repeated
// requests.
func decided(a noretry.Response, err error) bool {
	checkFailed := a.Status == http.StatusPreconditionFailed && a.Outcome == "not-applied"
	bankRefused := a.Status == http.StatusPaymentRequired
	return err == nil && (a.OK() || checkFailed || bankRefused)
}

// replace writes a value if the key is unchanged since it was read. Half of the time, it repeats the write until the
// outcome is known.
func (c *client) replace(seen history.Op, value string) {
	o := history.Op{Key: seen.Key, Kind: history.CAS, Value: value, Expect: seen.Value}
	if c.chance(2) {
		c.write(o, unchanged(seen)...)
		return
	}
	c.certain(c.writesAt, o, unchanged(seen)...)
}

// unchanged returns the header for a write that is only executed if the key has not changed since it was read: it still
// does not exist, or has the same ETag.
func unchanged(seen history.Op) []string {
	if seen.Value == "" {
		return []string{"If-None-Match", "*"}
	}
	return []string{"If-Match", seen.Tag}
}

// mostItems is the number of keys on a page of a scan.
const mostItems = 1000

// scan reads all keys with a prefix, limit keys on each page, and records them. It returns false if a page could not be
// read.
func (c *client) scan(at *place, prefix string, limit int) bool {
	path := fmt.Sprintf("/kv%s&limit=%d&prefix=%s", c.reads.strong(), limit, url.QueryEscape(prefix))
	return c.pages(at, history.Op{Key: prefix}, http.MethodGet, path)
}

// getMany reads several keys with a common prefix in one request, and records those that exist.
func (c *client) getMany(at *place, prefix string, keys []string) bool {
	body, err := json.Marshal(map[string][]string{"keys": keys})
	if err != nil { // strings can always be marshalled
		panic(err)
	}
	return c.pages(at, history.Op{Key: prefix, Value: string(body)}, http.MethodPost, "/kv/get"+c.reads.strong())
}

// pages reads one page after the other, and records them as one operation.
func (c *client) pages(at *place, o history.Op, method, path string) bool {
	call := c.Now()
	o.Kind, o.Result = history.Scan, history.OK
	for next := path; next != ""; {
		a, err := c.send(&o, at, method, next)
		var page struct { // response to GET /kv or POST /kv/get
			Items []struct {
				history.Item
				Found *bool // only in responses to POST /kv/get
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
	o.Call, o.Value = call, "" // o.Value was the body of the request
	c.note(o)
	return true
}
