package workload

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/loadgen/noretry"
	"github.com/dengine/dengine/internal/protocol/kvbinary"
	"github.com/dengine/dengine/test/chaos/history"
)

// A client sends operations to one endpoint sequentially, choosing a random workload each time.
type client struct {
	*Load
	home        *endpoint
	writeTarget *endpoint // either home or the balancer
	id          int       // replaced after an unknown outcome, since that operation may still be in flight
	valueSeq    int       // counter for generating unique values and deduplication IDs
	rng         *rand.Rand
	actions     []action
	workload    string // name of the workload currently running
}

// An endpoint is an HTTP client for the balancer or a node.
type endpoint struct {
	name string // "lb" or a node name
	noretry.Client
}

// newEndpoint returns an endpoint for t that does not share connections with any other.
func newEndpoint(t Target) *endpoint {
	return &endpoint{name: t.Name, Client: noretry.Client{Addr: t.Addr, Timeout: Timeout}}
}

// An action performs one workload's operations on behalf of a client.
type action struct {
	workload string
	weight   int // relative probability of being chosen
	act      func()
}

func (l *Load) newClient(target *endpoint, r *rand.Rand) *client {
	return &client{Load: l, home: target, writeTarget: target, id: l.newID(), rng: r}
}

// act runs one of the client's actions, chosen at random by weight.
func (c *client) act() {
	totalWeight := 0
	for _, p := range c.actions {
		totalWeight += p.weight
	}

	n := c.rng.IntN(totalWeight)
	for _, p := range c.actions {
		if n -= p.weight; n < 0 {
			c.workload = p.workload
			p.act()
			return
		}
	}
}

// newValue returns a value that is unique across all clients.
func (c *client) newValue() string {
	c.valueSeq++
	return fmt.Sprintf("%d.%d", c.id, c.valueSeq)
}

// A value that ends in largeMark is stored with largePadding after it, which takes it to one of the log's
// segments. The history leaves the padding out.
const largeMark = "+"

var largePadding = strings.Repeat("0123456789", 4000)

// oneIn returns true with probability 1/n.
func (c *client) oneIn(n int) bool { return c.rng.IntN(n) == 0 }

// send sends the request for o without retrying, and sets o's call and return times.
func (c *client) send(o *history.Op, target *endpoint, method, path string, headers ...string) (noretry.Response, error) {
	o.Workload, o.Client, o.Target, o.Call = c.workload, c.id, target.name, c.Now()
	body := o.Value
	if strings.HasSuffix(body, largeMark) {
		body += largePadding
	}
	resp, err := c.do(target, method, path, body, headers...)
	o.Return = c.Now()
	return resp, err
}

// get reads a key and records the read. It returns false if the read failed.
func (c *client) get(target *endpoint, key, query string) (history.Op, bool) {
	o := history.Op{Key: key, Kind: history.Read, Result: history.OK}
	resp, err := c.send(&o, target, http.MethodGet, "/kv/"+key+query, "Accept", "application/octet-stream")
	switch {
	case err == nil && resp.OK():
		o.Value, o.ETag, o.Writes = string(resp.Body), resp.ETag, resp.Writes
		if value, ok := strings.CutSuffix(o.Value, largePadding); ok {
			o.Value = value
		} else if strings.HasSuffix(o.Value, largeMark) {
			o.Value += " without its padding"
		}
	case err == nil && resp.Code() == "key_not_found":
	default:
		c.recordFailure(o, resp, err)
		return o, false
	}

	c.record(o)
	return o, true
}

// write sends a put, delete or CAS without retrying, and records it. If the write is rejected, it
// is not recorded and the returned Op has an empty Result.
func (c *client) write(o history.Op, headers ...string) history.Op {
	method := http.MethodPut
	if o.Kind == history.Delete {
		method = http.MethodDelete
	}
	resp, err := c.send(&o, c.writeTarget, method, "/kv/"+o.Key, headers...)
	return c.recordWrite(o, resp, err)
}

// recordWrite sets o's result from the response and adds it to the history, unless the write was
// rejected.
func (c *client) recordWrite(o history.Op, resp noretry.Response, err error) history.Op {
	switch outcome := noretry.Classify(resp, err); {
	case outcome == noretry.Acked:
		o.Result, o.ETag, o.Writes = history.OK, resp.ETag, resp.Writes
	case decided(resp, err):
		o.Result = history.Failed
	case outcome == noretry.NotApplied:
		c.recordFailure(o, resp, err)
		return o
	default:
		o.Result, o.Return = history.Unknown, history.Never
		c.recordFailure(o, resp, err)
		c.id = c.newID()
	}

	c.record(o)
	return o
}

const (
	// retryTimeout limits how long a write is retried. It is far enough below
	// checker.IdempotencyKeyTTL that even a delayed retry arrives before its key expires. Otherwise
	// the retry would be applied as a new write.
	retryTimeout = 8 * time.Second
	retryDelay   = 20 * time.Millisecond

	// dropResponseOneIn sets how often a client discards the first response to a write, to simulate
	// losing it.
	dropResponseOneIn = 8
)

// errInDoubt is returned if a write's outcome is still unknown after retryTimeout.
var errInDoubt = errors.New("outcome still unknown after many retries")

// putUntilDecided sends a put using sendUntilDecided and records it.
func (c *client) putUntilDecided(target *endpoint, o history.Op, headers ...string) history.Op {
	resp, err := c.sendUntilDecided(&o, target, http.MethodPut, "/kv/"+o.Key, headers...)
	return c.recordWrite(o, resp, err)
}

// sendUntilDecided sends a write with an Idempotency-Key. If the outcome is unknown or the response
// is lost, it retries through the balancer until the outcome is known. o.Call is set to the start
// of the first attempt.
func (c *client) sendUntilDecided(o *history.Op, target *endpoint, method, path string, headers ...string) (noretry.Response, error) {
	headers = append(headers, "Idempotency-Key", c.prefix+"key-"+c.newValue())
	call := c.Now()

	for inDoubt := false; ; inDoubt = true {
		resp, err := c.send(o, target, method, path, headers...)
		o.Call = call

		lost := !inDoubt && err == nil && c.oneIn(dropResponseOneIn)
		switch rejected := !inDoubt && noretry.Classify(resp, err) == noretry.NotApplied; {
		case lost: // retry
		case rejected, decided(resp, err):
			return resp, err
		case o.Return-call > retryTimeout:
			return noretry.Response{}, errInDoubt
		}

		target = c.balancer
		time.Sleep(retryDelay)
	}
}

// decided reports whether resp is a definitive result from the state machine, and therefore applies
// to every attempt at the write.
func decided(resp noretry.Response, err error) bool {
	checkFailed := resp.Status == http.StatusPreconditionFailed && resp.Outcome == "not-applied"
	bankRejected := resp.Status == http.StatusPaymentRequired
	return err == nil && (resp.OK() || checkFailed || bankRejected)
}

// replace writes value if the key has not changed since it was read. Half the time, it retries
// until the outcome is known.
func (c *client) replace(seen history.Op, value string) {
	o := history.Op{Key: seen.Key, Kind: history.CAS, Value: value, Expect: seen.Value}
	if c.oneIn(2) {
		c.write(o, ifUnchanged(seen)...)
		return
	}
	c.putUntilDecided(c.writeTarget, o, ifUnchanged(seen)...)
}

// ifUnchanged returns a precondition header requiring that the key still has the ETag that was
// seen, or still does not exist.
func ifUnchanged(seen history.Op) []string {
	if seen.Value == "" {
		return []string{"If-None-Match", "*"}
	}
	return []string{"If-Match", seen.ETag}
}

// maxPageSize is the largest number of keys requested in one page of a scan.
const maxPageSize = 1000

// scan reads all keys under prefix in pages of limit keys and records the result. It returns false
// if any page could not be read.
func (c *client) scan(target *endpoint, prefix string, limit int) bool {
	path := fmt.Sprintf("/kv%s&limit=%d&prefix=%s", c.reads.strongQuery(), limit, url.QueryEscape(prefix))
	accept := []string{"application/json", kvbinary.MediaType}[c.rng.IntN(2)]
	return c.readPages(target, history.Op{Key: prefix}, http.MethodGet, path, "Accept", accept)
}

// getMany reads several keys under prefix in a single request and records the ones that exist.
func (c *client) getMany(target *endpoint, prefix string, keys []string) bool {
	path := "/kv/get" + c.reads.strongQuery()
	if c.oneIn(2) {
		o := history.Op{Key: prefix, Value: string(kvbinary.AppendKeys(nil, keys))}
		return c.readPages(target, o, http.MethodPost, path, "Content-Type", kvbinary.MediaType)
	}

	body, err := json.Marshal(map[string][]string{"keys": keys})
	if err != nil { // marshalling strings cannot fail
		panic(err)
	}
	return c.readPages(target, history.Op{Key: prefix, Value: string(body)}, http.MethodPost, path)
}

// readPages fetches every page of a result and records them as a single operation.
func (c *client) readPages(target *endpoint, o history.Op, method, path string, headers ...string) bool {
	call := c.Now()
	o.Kind, o.Result = history.Scan, history.OK

	for next := path; next != ""; {
		resp, err := c.send(&o, target, method, next, headers...)
		var found []history.Item
		var cursor string
		if err == nil && resp.OK() {
			found, cursor, err = decodePage(resp)
		}
		if err != nil || !resp.OK() {
			c.recordFailure(o, resp, err)
			return false
		}

		o.Pages = append(o.Pages, found)
		if next = ""; cursor != "" {
			next = path + "&cursor=" + url.QueryEscape(cursor)
		}
	}

	o.Call, o.Value = call, "" // o.Value held the request body
	c.record(o)
	return true
}
