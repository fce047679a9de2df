package client_test

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/sortedmap"
)

// rangesMatchSortedMap returns a scenario that compares scans and counts with a model. variant is put
// in front of the driver's commands.
func rangesMatchSortedMap(variant string) func(*fixture) {
	return func(f *fixture) {
		c := f.connect(f.url)
		model := sortedmap.New(f.t, f.other, f.prefix)
		for r, items := range model.Ranges(60) {
			bounds := url.Values{"prefix": {r.Prefix}, "start": {r.Start}, "end": {r.End}}
			var options []string
			if r.Reverse {
				options = append(options, "reverse")
			}
			if r.KeysOnly {
				options = append(options, "keys_only")
			}

			var want []client.Change
			for _, it := range items {
				want = append(want, client.Change{Item: it})
			}
			arguments := escape(bounds.Encode()) + " " + strings.Join(options, ",")
			c.want(variant+"scan "+arguments, formatChanges(want))
			c.want(variant+"count "+arguments, fmt.Sprint(len(want)))
		}

		for _, verb := range []string{"scan", "count"} {
			c.want(variant+verb+" start=b&end=a", "rejected bad_request")
			c.want(variant+verb+" prefix=a&end=b", "rejected bad_request")
		}
	}
}

func listHonoursLimit(f *fixture) {
	c := f.connect(f.url)
	evaluate := func(code, want string) { c.want("evaluate "+escape(f.key(code)), want) }
	evaluate(`len(db.txn([{"put": "@%04d" % i, "value": ""} for i in range(1005)]))`, "1005")

	for limit, want := range map[string]string{"1": "1", "1000": "1000", "1002": "1002", "2000": "1005", "None": "1005"} {
		evaluate(`len(list(db.list("@", limit=`+limit+`)))`, want)
		evaluate(`len(asyncio.run(list_with_asyncio(prefix="@", limit=`+limit+`)))`, want)
	}
	evaluate(`[item.key[-4:] for item in db.list("@", reverse=True, limit=2)]`, "['1004', '1003']")
	evaluate(`next(db.list(limit=0))`, "ValueError: limit is 0: want a positive number, or None for no limit")
}

func itemsHaveTheirTTL(f *fixture) {
	c := f.connect(f.url)
	evaluate := func(code, want string) { c.want("evaluate "+escape(f.key(code)), want) }
	evaluate(`len(db.txn([{"put": "@a", "value": "", "ttl": 3600}, {"put": "@b", "value": ""}]))`, "2")

	for _, read := range []string{`next(db.list("@KEY"))`, `db.get("@KEY")`, `db.get_many(["@KEY"])["@KEY"]`, `db.wait("@KEY")`} {
		evaluate("3000 < "+strings.ReplaceAll(read, "KEY", "a")+".ttl <= 3601", "True")
		evaluate(strings.ReplaceAll(read, "KEY", "b")+".ttl", "None")
	}

	// Programs unpack and compare items, which the TTL must not affect.
	evaluate(`[key[-1] for key, value, etag in db.list("@")]`, "['a', 'b']")
	evaluate(`db.get("@a") == dengine.Item(*db.get("@a"))`, "True")
}

func overdueTTLIsNotZero(f *fixture) {
	server := f.movableAddress(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"items":[{"key":"a","value":"","etag":"\"1\"","ttl":"0.0s"}]}`)
	})
	f.connect(server.url).want("evaluate "+escape(`0 < next(db.list()).ttl < 0.1`), "True")
}
