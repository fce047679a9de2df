package workload

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"

	"github.com/dengine/dengine/test/chaos/checker"
	"github.com/dengine/dengine/test/chaos/history"
)

// The mirrors workload tests the "since" parameter. All clients advance a few shared wheels (see
// checker.WheelStep), and each maintains a copy of one wheel by reading its changes in small pages.
type mirrors struct{ keyspace }

const (
	wheels       = 3
	pagesPerRead = 8 // the rest are read later, so that faults can occur between pages
)

func (w mirrors) finalReads() (keys, prefixes []string) { return nil, w.groups(wheels) }

// A mirror is a client's local copy of a wheel.
type mirror struct {
	wheel, since string
	items        map[string]history.Item
}

func (w mirrors) newAction(c *client) func() {
	m := &mirror{wheel: w.group(c.rng.IntN(wheels)), items: map[string]history.Item{}}
	return func() {
		switch {
		case c.oneIn(2):
			w.step(c, w.group(c.rng.IntN(wheels)))
		case c.oneIn(8):
			c.scan(c.home, m.wheel, maxPageSize)
		default:
			for i := 0; i < pagesPerRead && m.readPage(c); i++ {
			}
		}
	}
}

// step advances a wheel unless another client gets there first. It is recorded as a CAS on the
// wheel's counter.
func (w mirrors) step(c *client, wheel string) {
	seen, ok := c.get(c.writeTarget, wheel+checker.WheelCounter, w.reads.strongQuery())
	if !ok {
		return
	}

	check := clause{"key": seen.Key, "etag": seen.ETag}
	if seen.Value == "" {
		check = clause{"key": seen.Key, "exists": false}
	}

	n := history.Number(seen.Value) + 1
	value := strconv.Itoa(n)
	put, deleted, lease := checker.WheelStep(wheel, n)
	changes := []clause{{"delete": deleted}}
	for _, key := range put {
		changes = append(changes, clause{"put": key, "value": value})
	}
	if lease != "" {
		changes = append(changes, clause{"put": lease, "value": value, "ttl": "1s"})
	}

	body, err := json.Marshal(map[string][]clause{"if": {check}, "then": changes})
	if err != nil { // marshalling strings cannot fail
		panic(err)
	}

	o := history.Op{Key: seen.Key, Kind: history.CAS, Value: string(body), Expect: seen.Value}
	resp, err := c.post(&o, "/kv/txn")
	o.Value = value
	c.recordWrite(o, resp, err)
}

// readPage applies the next page of changes and reports whether there are more. Once the copy is
// complete, it is recorded as a scan. Pages are read from different nodes, including ones that may
// be lagging.
func (m *mirror) readPage(c *client) (more bool) {
	target := c.home
	if c.oneIn(3) {
		target = c.balancer
	}
	query := c.reads.strongQuery()
	eventual := c.oneIn(4)
	switch {
	case eventual:
		query = "?consistency=eventual"
	case c.oneIn(4):
		query += "&wait=10ms"
	}
	path := fmt.Sprintf("/kv%s&limit=%d&prefix=%s&since=%s", query, 1+c.rng.IntN(6), url.QueryEscape(m.wheel), m.since)

	o := history.Op{Key: m.wheel, Kind: history.Scan, Result: history.OK}
	resp, err := c.send(&o, target, http.MethodGet, path)
	var page struct {
		Items []struct {
			history.Item
			Found bool
		}
		Since string
		More  bool
	}
	if err == nil && resp.OK() {
		err = json.Unmarshal(resp.Body, &page)
	}
	switch {
	case err == nil && resp.Code() == "too_old":
		m.since = ""
		clear(m.items)
		return true
	case err != nil || !resp.OK():
		c.recordFailure(o, resp, err)
		return false
	}

	for _, it := range page.Items {
		m.items[it.Key] = it.Item
		if !it.Found {
			delete(m.items, it.Key)
		}
	}
	m.since = page.Since
	if page.More {
		return true
	}

	if eventual {
		o.Call = 0 // eventual reads can be arbitrarily stale
	}
	o.Pages = [][]history.Item{slices.Collect(maps.Values(m.items))}
	c.record(o)
	return false
}
