package workload

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/dengine/dengine/internal/loadgen/noretry"
	"github.com/dengine/dengine/test/chaos/history"
)

// txnKeyspace provides the keys for a transactional workload. Each transaction stays within one
// small group of keys to make conflicts likely. The groups are replaced every few seconds to keep
// the checker's search short.
type txnKeyspace struct{ keyspace }

const (
	groupKeys     = 5
	liveGroups    = 3
	groupInterval = 2 * time.Second
)

// groupCount returns the number of groups used so far.
func (w txnKeyspace) groupCount() int { return liveGroups * (1 + int(w.Now()/groupInterval)) }

// liveGroup returns the prefix of a random active group.
func (w txnKeyspace) liveGroup(c *client) string {
	return w.group(w.groupCount() - 1 - c.rng.IntN(liveGroups))
}

func (w txnKeyspace) newReceipt(c *client) string {
	return w.prefix + history.ReceiptMarker + c.newValue()
}

// finalReads lists the receipts last, so that a transaction with no receipt cannot have affected
// any read.
func (w txnKeyspace) finalReads() (keys, prefixes []string) {
	return nil, append(w.groups(w.groupCount()), w.prefix+history.ReceiptMarker)
}

// post sends a transaction. Half the time, it retries until the outcome is known.
func (c *client) post(o *history.Op, path string) (noretry.Response, error) {
	if c.oneIn(2) {
		return c.send(o, c.writeTarget, http.MethodPost, path, "Content-Type", "application/json")
	}
	return c.sendUntilDecided(o, c.writeTarget, http.MethodPost, path, "Content-Type", "application/json")
}

// The txns workload tests POST /kv/txn. Transactions check ETags and key absence, and perform puts,
// deletes, increments and prefix deletes.
type txns struct{ txnKeyspace }

// A clause is an entry in a transaction's "if" or "then" list.
type clause map[string]any

func (w txns) newAction(c *client) func() {
	return func() {
		group := w.liveGroup(c)
		if c.oneIn(4) {
			c.scan(c.home, group, maxPageSize)
			return
		}

		e := &history.Effects{Saw: map[string]string{}, Wrote: map[string]string{}, Receipt: w.newReceipt(c)}
		checks, ok := w.checks(c, group, e)
		if !ok {
			return
		}
		body, err := json.Marshal(map[string][]clause{"if": checks, "then": w.changes(c, group, e)})
		if err != nil { // marshalling strings and numbers cannot fail
			panic(err)
		}

		o := history.Op{Key: group, Kind: history.Txn, Value: string(body), Effects: e}
		resp, err := c.post(&o, "/kv/txn")
		if err == nil {
			applyResponse(e, resp)
		}
		c.recordWrite(o, resp, err)
	}
}

// checks reads up to two keys and returns conditions requiring them to be unchanged. Written values
// are unique, so checking the ETag is equivalent to checking the value.
func (w txns) checks(c *client, group string, e *history.Effects) (checks []clause, ok bool) {
	checks = []clause{}
	for _, n := range c.rng.Perm(groupKeys)[:c.rng.IntN(3)] {
		key := group + strconv.Itoa(n)
		resp, err := c.home.Do(http.MethodGet, "/kv/"+key+w.reads.strongQuery(), nil, "Accept", "application/octet-stream")
		switch {
		case err == nil && resp.OK():
			e.Saw[key] = string(resp.Body)
			checks = append(checks, clause{"key": key, "etag": resp.ETag})
		case err == nil && resp.Code() == "key_not_found":
			e.Saw[key] = ""
			checks = append(checks, clause{"key": key, "exists": false})
		default:
			return nil, false
		}
	}
	return checks, true
}

// changes generates random writes and records them in e.
func (w txns) changes(c *client, group string, e *history.Effects) (changes []clause) {
	if c.oneIn(6) {
		e.Clears = true
		changes = append(changes, clause{"delete_prefix": group})
	}

	for _, n := range c.rng.Perm(groupKeys)[:2] {
		key := group + strconv.Itoa(n)
		if c.oneIn(3) {
			e.Wrote[key] = ""
			changes = append(changes, clause{"delete": key})
			continue
		}
		e.Wrote[key] = c.newValue()
		changes = append(changes, clause{"put": key, "value": e.Wrote[key]})
	}

	e.CounterKey = group + "count"
	return append(changes, clause{"add": e.CounterKey, "by": 1}, clause{"put": e.Receipt, "value": "{}"})
}

// applyResponse updates e with the results from a POST /kv/txn response.
func applyResponse(e *history.Effects, resp noretry.Response) {
	if resp.Status == http.StatusPreconditionFailed {
		*e = history.Effects{FailedChecks: e.Saw, Receipt: e.Receipt}
		return
	}

	var body struct {
		Results []struct {
			Value   string
			Deleted *int
		}
	}
	if !resp.OK() {
		return
	}
	if err := json.Unmarshal(resp.Body, &body); err != nil || len(body.Results) < 2 {
		e.CounterValue = "invalid response" // matches no state, so the checker will report it
		return
	}

	e.Cleared = body.Results[0].Deleted
	e.CounterValue = body.Results[len(body.Results)-2].Value
}

// The routes workload tests the HTTP handlers in test/bank, treating each key group as a bank
// branch. Responses report what the handler read and wrote.
type routes struct{ txnKeyspace }

// Keep amounts and credit small, so that closed accounts and rejected transfers are common.
const maxTransferAmount, credit = 2, 2

func (w routes) newAction(c *client) func() {
	return func() {
		branch := w.liveGroup(c)
		o := history.Op{Key: branch, Kind: history.Txn, Effects: &history.Effects{}}
		path := "/branches/" + branch
		if c.oneIn(4) {
			w.list(c, o, path)
			return
		}

		o.Effects.Receipt = w.newReceipt(c)
		accounts := c.rng.Perm(groupKeys)
		if c.oneIn(3) {
			path += fmt.Sprintf("/close?to=%d", accounts[0])
		} else {
			path += fmt.Sprintf("/transfer?from=%d&to=%d&amount=%d&credit=%d",
				accounts[0], accounts[1], 1+c.rng.IntN(maxTransferAmount), credit)
		}

		resp, err := c.post(&o, path+"&receipt="+url.QueryEscape(o.Effects.Receipt))
		if decided(resp, err) {
			err = json.Unmarshal(resp.Body, o.Effects)
		}
		c.recordWrite(o, resp, err)
	}
}

// list reads all the accounts in a branch.
func (w routes) list(c *client, o history.Op, path string) {
	resp, err := c.send(&o, c.home, http.MethodGet, path)
	if err == nil && resp.OK() {
		err = json.Unmarshal(resp.Body, o.Effects)
	}
	if err != nil || !resp.OK() {
		c.recordFailure(history.Op{Kind: history.Read}, resp, err)
		return
	}

	o.Result = history.OK
	c.record(o)
}
