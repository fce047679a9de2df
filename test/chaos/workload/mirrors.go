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

func (w mirrors) last() (keys, prefixes []string) { return nil, w.groups(wheels) }

// A mirror is a client's local copy of a wheel.
type mirror struct {
	wheel, since string
	items        map[string]history.Item
}

func (w mirrors) join(c *client) func() {
	m := &mirror{wheel: w.group(c.random.IntN(wheels)), items: map[string]history.Item{}}
	return func() {
		switch {
		case c.chance(2):
			w.step(c, w.group(c.random.IntN(wheels)))
		case c.chance(8):
			c.scan(c.here, m.wheel, mostItems)
		default:
			for i := 0; i < pagesPerRead && m.readPage(c); i++ {
			}
		}
	}
}

// step advances a wheel unless another client gets there first. It is recorded as a CAS on the
// wheel's counter.
func (w mirrors) step(c *client, wheel string) {
	seen, ok := c.get(c.writesAt, wheel+checker.WheelCounter, w.reads.strong())
	if !ok {
		return
	}

	check := element{"key": seen.Key, "etag": seen.Tag}
	if seen.Value == "" {
		check = element{"key": seen.Key, "exists": false}
	}

	n := history.Number(seen.Value) + 1
	value := strconv.Itoa(n)
	put, deleted, lease := checker.WheelStep(wheel, n)
	changes := []element{{"delete": deleted}}
	for _, key := range put {
		changes = append(changes, element{"put": key, "value": value})
	}
	if lease != "" {
		changes = append(changes, element{"put": lease, "value": value, "ttl": "1s"})
	}

	body, err := json.Marshal(map[string][]element{"if": {check}, "then": changes})
	if err != nil { // marshalling strings cannot fail
		panic(err)
	}

	o := history.Op{Key: seen.Key, Kind: history.CAS, Value: string(body), Expect: seen.Value}
	a, err := c.post(&o, "/kv/txn")
	o.Value = value
	c.ended(o, a, err)
}

// readPage applies the next page of changes and reports whether there are more. Once the copy is
// complete, it is recorded as a scan. Pages are read from different nodes, including ones that may
// be lagging.
func (m *mirror) readPage(c *client) (more bool) {
	at := c.here
	if c.chance(3) {
		at = c.front
	}
	query := c.reads.strong()
	isWeak := c.chance(4)
	switch {
	case isWeak:
		query = "?consistency=eventual"
	case c.chance(4):
		query += "&wait=10ms"
	}
	path := fmt.Sprintf("/kv%s&limit=%d&prefix=%s&since=%s", query, 1+c.random.IntN(6), url.QueryEscape(m.wheel), m.since)

	o := history.Op{Key: m.wheel, Kind: history.Scan, Result: history.OK}
	a, err := c.send(&o, at, http.MethodGet, path)
	var page struct {
		Items []struct {
			history.Item
			Found bool
		}
		Since string
		More  bool
	}
	if err == nil && a.OK() {
		err = json.Unmarshal(a.Body, &page)
	}
	switch {
	case err == nil && a.Code() == "too_old":
		m.since = ""
		clear(m.items)
		return true
	case err != nil || !a.OK():
		c.fail(o, a, err)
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

	if isWeak {
		o.Call = 0 // eventual reads can be arbitrarily stale
	}
	o.Pages = [][]history.Item{slices.Collect(maps.Values(m.items))}
	c.note(o)
	return false
}
