package httpapi

import (
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
)

const argSince = "since"

// serveChanges returns a page of the keys that changed after the position given in the since
// parameter.
func (a *API) serveChanges(x *httpserver.Exchange, r *request, scan engine.Range, opts engine.ReadOptions) Response {
	if r.fields[fieldIfMatch] != nil {
		return a.Reject(badInput("If-Match", "cannot be combined with since, whose responses have no ETag"))
	}

	prefix := string(scan.Prefix)
	parse := func() (kv.Position, error) {
		return kv.ParsePosition(string(r.query.value(argSince)), a.node.Group.Cluster(), prefix)
	}

	// Ignore parse errors until the node is ready to serve the read. While it is starting, it may
	// not know its cluster ID yet and could reject a valid position.
	since, err := parse()
	opts.MinIndex = max(opts.MinIndex, since.Index())

	return a.serveRange(x, r, opts, func(state engine.Reader) (Response, kv.Check, bool) {
		if err != nil {
			since, err = parse()
		}
		if err != nil {
			return a.Fail(err, false), kv.Check{}, false
		}

		// It doesn't matter if the node has forgotten what was removed elsewhere while the poll waited.
		if r.query.value(protocol.ArgWait) != nil {
			since = since.UnchangedUntil(getConnState(x).poll.unchangedUntil)
		}

		var changes engine.Changes
		format := pageFormat{isBinary: r.wantsBinaryPage(), includeFound: true, keysOnly: scan.KeysOnly}
		size := a.readFittingPage(scan, format, func(scan engine.Range) *engine.Page {
			changes, err = state.Changes(scan, since)
			return &changes.Page
		})
		if err != nil {
			return a.Fail(err, false), kv.Check{}, false
		}

		format.since, format.more = changes.Since.Text(a.node.Group.Cluster(), prefix), changes.More
		seen := kv.Check{Range: kv.Range{Key: prefix, IsPrefix: true}, Summary: changes.Summary}
		unchanged := len(changes.Items) == 0 && !since.IsPartial()
		return a.pageResponse(x, &changes.Page, size, format), seen, unchanged
	})
}
