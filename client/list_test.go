package client_test

import (
	"fmt"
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
