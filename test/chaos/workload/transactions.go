package workload

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/dengine/dengine/internal/load/noretry"
	"github.com/dengine/dengine/test/chaos/history"
)

// txnKeyspace provides the keys for a transactional workload. Each transaction stays within one
// small group of keys to make conflicts likely. The groups are replaced every few seconds to keep
// the checker's search short.
type arena struct{ keyspace }

const (
	groupKeys  = 5
	liveGroups = 3
	groupTime  = 2 * time.Second
)

// groupCount returns the number of groups used so far.
func (w arena) used() int { return liveGroups * (1 + int(w.Now()/groupTime)) }

// liveGroup returns the prefix of a random active group.
func (w arena) liveGroup(c *client) string {
	return w.group(w.used() - 1 - c.random.IntN(liveGroups))
}

func (w arena) newReceipt(c *client) string { return w.prefix + history.Receipts + c.newValue() }

// finalReads lists the receipts last, so that a transaction with no receipt cannot have affected
// any read.
func (w arena) last() (keys, prefixes []string) {
	return nil, append(w.groups(w.used()), w.prefix+history.Receipts)
}

// post sends a transaction. Half the time, it retries until the outcome is known.
func (c *client) post(o *history.Op, path string) (noretry.Response, error) {
	if c.chance(2) {
		return c.send(o, c.writesAt, http.MethodPost, path, "Content-Type", "application/json")
	}
	return c.sendUntilDecided(o, c.writesAt, http.MethodPost, path, "Content-Type", "application/json")
}

// The txns workload tests POST /kv/txn. Transactions check ETags and key absence, and perform puts,
// deletes, increments and prefix deletes.
type txns struct{ arena }

// A clause is an entry in a transaction's "if" or "then" list.
type element map[string]any

func (w txns) join(c *client) func() {
	return func() {
		group := w.liveGroup(c)
		if c.chance(4) {
			c.scan(c.here, group, mostItems)
			return
		}

		e := &history.Effects{Saw: map[string]string{}, Wrote: map[string]string{}, Receipt: w.newReceipt(c)}
		checks, ok := w.checks(c, group, e)
		if !ok {
			return
		}
		body, err := json.Marshal(map[string][]element{"if": checks, "then": w.changes(c, group, e)})
		if err != nil { // marshalling strings and numbers cannot fail
			panic(err)
		}

		o := history.Op{Key: group, Kind: history.Txn, Value: string(body), Effects: e}
		a, err := c.post(&o, "/kv/txn")
		if err == nil {
			learnResults(e, a)
		}
		c.ended(o, a, err)
	}
}

// checks reads up to two keys and returns conditions requiring them to be unchanged. Written values
// are unique, so checking the ETag is equivalent to checking the value.
func (w txns) checks(c *client, group string, e *history.Effects) (checks []element, ok bool) {
	checks = []element{}
	for _, n := range c.random.Perm(groupKeys)[:c.random.IntN(3)] {
		key := group + strconv.Itoa(n)
		a, err := c.here.Do(http.MethodGet, "/kv/"+key+w.reads.strong(), nil, "Accept", "application/octet-stream")
		switch {
		case err == nil && a.OK():
			e.Saw[key] = string(a.Body)
			checks = append(checks, element{"key": key, "etag": a.ETag})
		case err == nil && a.Code() == "key_not_found":
			e.Saw[key] = ""
			checks = append(checks, element{"key": key, "exists": false})
		default:
			return nil, false
		}
	}
	return checks, true
}

// changes generates random writes and records them in e.
func (w txns) changes(c *client, group string, e *history.Effects) (changes []element) {
	if c.chance(6) {
		e.Clears = true
		changes = append(changes, element{"delete_prefix": group})
	}

	for _, n := range c.random.Perm(groupKeys)[:2] {
		key := group + strconv.Itoa(n)
		if c.chance(3) {
			e.Wrote[key] = ""
			changes = append(changes, element{"delete": key})
			continue
		}
		e.Wrote[key] = c.newValue()
		changes = append(changes, element{"put": key, "value": e.Wrote[key]})
	}

	e.Adds = group + "count"
	return append(changes, element{"add": e.Adds, "by": 1}, element{"put": e.Receipt, "value": "{}"})
}

// applyResponse updates e with the results from a POST /kv/txn response.
func learnResults(e *history.Effects, a noretry.Response) {
	if a.Status == http.StatusPreconditionFailed {
		*e = history.Effects{Missed: e.Saw, Receipt: e.Receipt}
		return
	}

	var body struct {
		Results []struct {
			Value   string
			Deleted *int
		}
	}
	if !a.OK() {
		return
	}
	if err := json.Unmarshal(a.Body, &body); err != nil || len(body.Results) < 2 {
		e.Sum = "invalid response" // matches no state, so the checker will report it
		return
	}

	e.Cleared = body.Results[0].Deleted
	e.Sum = body.Results[len(body.Results)-2].Value
}

// The routes workload tests the HTTP handlers in test/bank, treating each key group as a bank
// branch. Responses report what the handler read and wrote.
type routes struct{ arena }

// Keep amounts and credit small, so that closed accounts and rejected transfers are common.
const mostTransferred, credit = 2, 2

func (w routes) join(c *client) func() {
	return func() {
		branch := w.liveGroup(c)
		o := history.Op{Key: branch, Kind: history.Txn, Effects: &history.Effects{}}
		path := "/branches/" + branch
		if c.chance(4) {
			w.list(c, o, path)
			return
		}

		o.Effects.Receipt = w.newReceipt(c)
		accounts := c.random.Perm(groupKeys)
		if c.chance(3) {
			path += fmt.Sprintf("/close?to=%d", accounts[0])
		} else {
			path += fmt.Sprintf("/transfer?from=%d&to=%d&amount=%d&credit=%d",
				accounts[0], accounts[1], 1+c.random.IntN(mostTransferred), credit)
		}

		a, err := c.post(&o, path+"&receipt="+url.QueryEscape(o.Effects.Receipt))
		if decided(a, err) {
			err = json.Unmarshal(a.Body, o.Effects)
		}
		c.ended(o, a, err)
	}
}

// list reads all the accounts in a branch.
func (w routes) list(c *client, o history.Op, path string) {
	a, err := c.send(&o, c.here, http.MethodGet, path)
	if err == nil && a.OK() {
		err = json.Unmarshal(a.Body, o.Effects)
	}
	if err != nil || !a.OK() {
		c.fail(history.Op{Kind: history.Read}, a, err)
		return
	}

	o.Result = history.OK
	c.note(o)
}
