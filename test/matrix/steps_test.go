package matrix

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/dengine/dengine/internal/protocol"
)

// A step sends a row's request and verifies the response. An error other than a *failure means that
// the result was wrong.
type step func(*client) error

// check returns a step that sends r and passes the response to verify.
func check(r request, verify func(*client, response) error) step {
	return func(c *client) error {
		resp, err := c.do(r)
		if err != nil {
			return err
		}
		return verify(c, resp)
	}
}

// status verifies only the status.
func status(r request) step {
	return check(r, func(*client, response) error { return nil })
}

// get verifies the body.
func get(r request, want string) step {
	return check(r, func(_ *client, resp response) error { return resp.wantBody(want) })
}

func (r response) wantBody(want string) error {
	if got := strings.TrimSpace(r.body); got != want {
		return fmt.Errorf("body = %.40q (%d bytes), want %.40q (%d bytes)", got, len(got), want, len(want))
	}
	return nil
}

func (r response) decode(v any) error { return json.Unmarshal([]byte(r.body), v) }

func pipelinedReads(c *client) error {
	responses, err := c.pipeline(req("GET /kv/small?raw"), req("GET /kv/medium?raw"), req("GET /kv/list/0000?raw"))
	if err != nil {
		return err
	}
	for i, want := range []string{small, medium, listValue(0)} {
		if err := responses[i].wantBody(want); err != nil {
			return err
		}
	}
	return nil
}

// A page is the response to a read of many keys.
type page struct {
	Items []struct {
		Key, Value string
		Writes     int64
	}
	Cursor string
	Since  string
}

func (c *client) readPage(r request) (p page, err error) {
	resp, err := c.do(r)
	if err != nil {
		return p, err
	}
	return p, resp.decode(&p)
}

// list verifies that the response contains n of the list keys, starting with the given one.
func list(r request, first, n int) step {
	return func(c *client) error {
		p, err := c.readPage(r)
		if err != nil {
			return err
		}

		if len(p.Items) != n {
			return fmt.Errorf("got %d items, want %d", len(p.Items), n)
		}
		for i, item := range p.Items {
			if item.Key != listKey(first+i) || item.Value != listValue(first+i) {
				return fmt.Errorf("item %d is %s = %.20q, want %s", i, item.Key, item.Value, listKey(first+i))
			}
		}
		return nil
	}
}

// nextPage gets a cursor in the first step, and reads the second page with it from then on.
func nextPage(c *client) error {
	if c.last != "" {
		return list(req("GET /kv?prefix=list/&limit=3&cursor={last}"), 3, 3)(c)
	}
	p, err := c.readPage(req("GET /kv?prefix=list/&limit=3"))
	c.last = p.Cursor
	return err
}

// pollETag waits for the ETag to differ from the last one. The trial rings the bell before the wait
// expires.
func pollETag(line string) step {
	return func(c *client) error {
		r := req(line)
		if c.last != "" {
			r = req(line, "If-None-Match: {last}")
		}
		resp, err := c.do(r)
		if f, ok := err.(*failure); ok && f.status == http.StatusNotModified {
			return nil // the wait expired
		}
		if err != nil {
			return err
		}

		if resp.header.Get("ETag") == c.last {
			return fmt.Errorf("the poll returned 200, but the ETag is still %s", c.last)
		}
		c.last = resp.header.Get("ETag")
		return nil
	}
}

// pollChanges waits for the bell to change. A poll may return no items, but it must neither repeat a
// change nor miss one that was acknowledged before it started.
func pollChanges(c *client) error {
	acked := c.rings.Load() + 1 // seed also writes the bell
	p, err := c.readPage(req("GET /kv?prefix=bell&wait=25s&since={last}"))
	if err != nil {
		c.last, c.bellWrites = "", 0 // start over
		return err
	}
	c.last = p.Since

	for _, item := range p.Items {
		if item.Key != "bell" {
			return fmt.Errorf("changes = %v, want only the bell", p.Items)
		}
		if item.Writes <= c.bellWrites {
			return fmt.Errorf("the poll returned write %d of the bell, want one after %d", item.Writes, c.bellWrites)
		}
		c.bellWrites = item.Writes
	}
	if c.bellWrites < acked {
		return fmt.Errorf("the polls have reached write %d of the bell, want at least %d", c.bellWrites, acked)
	}
	return nil
}

// put verifies the number of writes that the response reports for the key.
func put(r request) step {
	return check(r, (*client).checkWritesHeader)
}

func (c *client) checkWritesHeader(resp response) error {
	return c.acknowledged(resp.header.Get(protocol.HeaderWrites))
}

// count verifies a response that consists of the counter's value.
func count(r request) step {
	return check(r, func(c *client, resp response) error { return c.acknowledged(strings.TrimSpace(resp.body)) })
}

// twice sends r, verifies the response as first does, and then expects a retry to be replayed.
func twice(first func(request) step, r request) step {
	return func(c *client) error {
		if err := first(r)(c); err != nil {
			return err
		}
		resp, err := c.do(r)
		if err != nil {
			return err
		}
		if resp.header.Get(protocol.HeaderReplayed) != "true" {
			return fmt.Errorf("the retry's response has no %s header", protocol.HeaderReplayed)
		}
		return nil
	}
}

func pipelinedWrites(c *client) error {
	write := req("PUT /kv/{key}").with(small)
	responses, err := c.pipeline(c.expand(write), c.expand(write), c.expand(write))
	if err != nil {
		c.unknown += 3 // the failure describes only one of them
		return err
	}
	for _, resp := range responses {
		if err := c.checkWritesHeader(resp); err != nil {
			return err
		}
	}
	return nil
}

// compareAndSwap writes on the condition that the key is as the previous step left it.
func compareAndSwap(c *client) error {
	r := req("PUT /kv/{key}")
	if c.last != "" {
		r = req("PUT /kv/{key}", "If-Match: {last}")
	}
	resp, err := c.do(r.with(small))
	c.last = resp.header.Get("ETag") // write unconditionally after an error
	if err != nil {
		return err
	}
	return c.checkWritesHeader(resp)
}

// writeStepNumber stores the number of the step in the client's key.
func (c *client) writeStepNumber() (response, error) {
	resp, err := c.do(req("PUT /kv/{key}").with("{n}"))
	if err != nil {
		return resp, err
	}
	return resp, c.checkWritesHeader(resp)
}

// readOwnWrite writes the key and expects r to see the write. {last} is the write's index.
func readOwnWrite(r request) step {
	return func(c *client) error {
		resp, err := c.writeStepNumber()
		if err != nil {
			return err
		}
		c.last = resp.header.Get(protocol.HeaderIndex)
		return get(r, strconv.Itoa(c.steps))(c)
	}
}

// changesAfterWrite writes the key and expects that to be the only change since the previous step.
func changesAfterWrite(c *client) error {
	if _, err := c.writeStepNumber(); err != nil {
		return err
	}
	p, err := c.readPage(req("GET /kv?prefix={key}&since={last}"))
	c.last = p.Since // start over after an error
	if err != nil {
		return err
	}

	if len(p.Items) != 1 || p.Items[0].Value != strconv.Itoa(c.steps) {
		return fmt.Errorf("changes = %v, want only the value %d", p.Items, c.steps)
	}
	return nil
}

// deleteNext deletes one of the doomed keys. Its condition would fail if it were executed twice.
func deleteNext(c *client) error {
	key := doomedKey(c.steps)
	if _, err := c.do(req("DELETE /kv/"+key, "If-Match: *")); err != nil {
		return err
	}
	c.acked++
	return nil
}

// txnResult is the response to a transaction whose first write increments the client's key.
type txnResult struct{ Results []struct{ Value string } }

func (r txnResult) verify(c *client) error {
	if len(r.Results) == 0 {
		return fmt.Errorf("the transaction has no results")
	}
	return c.acknowledged(r.Results[0].Value)
}

func txn(r request) step {
	return check(r, func(c *client, resp response) error {
		var result txnResult
		if err := resp.decode(&result); err != nil {
			return err
		}
		return result.verify(c)
	})
}

// batch verifies that all three writes succeeded. The first one must increment the client's key.
func batch(r request) step {
	return check(r, func(c *client, resp response) error {
		var b struct {
			Results []struct {
				Status int
				Body   txnResult
			}
		}
		if err := resp.decode(&b); err != nil {
			return err
		}

		if len(b.Results) != 3 {
			return fmt.Errorf("got %d results, want 3", len(b.Results))
		}
		for _, result := range b.Results {
			if result.Status != http.StatusOK {
				return &failure{symptom: errorStatus, status: result.Status, detail: fmt.Sprintf("in the batch: %.300s", resp.body)}
			}
		}
		return b.Results[0].Body.verify(c)
	})
}

// lockAndUnlock acquires, renews and releases a lock as docs/reference/api.md describes. The
// conditions would fail if a write were lost, or if the first or last were executed twice.
func lockAndUnlock(c *client) error {
	resp, err := c.do(req("PUT /kv/locks/{key}/{n}?ttl=1m", "If-None-Match: *").with(small))
	if err != nil {
		return err
	}
	c.last = resp.header.Get("ETag")

	const renewal = `{"if":[{"key":"locks/{key}/{n}","etag":%q}],"then":[{"touch":"locks/{key}/{n}","ttl":"1m"}]}`
	if _, err := c.do(req("POST /kv/txn").with(fmt.Sprintf(renewal, c.last))); err != nil {
		return err
	}

	_, err = c.do(req("DELETE /kv/locks/{key}/{n}", "If-Match: {last}"))
	return err
}

// queueForLock waits in line until a lock expires. The ticket is older than the lock, so the poll joins
// the queue immediately.
func queueForLock(c *client) error {
	if _, err := c.do(req("PUT /kv/locks/{key}?ttl=1s").with(small)); err != nil {
		return err
	}
	_, err := c.do(req("GET /kv/locks/{key}?wait=25s&queue=20ms", "If-None-Match: {etag}").wants(http.StatusNotFound))
	return err
}
