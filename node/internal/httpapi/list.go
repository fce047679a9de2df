package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math"
	"net/http"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
)

// Query parameters specific to scans.
const (
	argPrefix   = "prefix"
	argStart    = "start"
	argEnd      = "end"
	argLimit    = "limit"
	argCursor   = "cursor"
	argReverse  = "reverse"
	argKeysOnly = "keys_only"
	argCount    = "count"
)

// A scanQuery is the parsed query of GET /kv.
type scanQuery struct {
	engine.Range
	count    bool   // return only the number of keys
	minIndex uint64 // from the cursor, if there is one
}

// serveScan handles GET and HEAD /kv, which list one page of keys or count all of them.
func (a *API) serveScan(x *httpserver.Exchange, r *request) Response {
	scan, err := parseScan(&r.query)
	if err != nil {
		return a.Reject(err)
	}
	opts, err := r.readOptions()
	if err != nil {
		return a.Reject(err)
	}
	if err := cmp.Or(scan.Validate(), r.token.Check(access.Read, scan.CommonPrefix()), r.checkIfMatch()); err != nil {
		return a.Reject(err)
	}

	opts.MinIndex = max(opts.MinIndex, scan.minIndex)
	if r.wantsWatch() {
		return a.serveWatch(x, r, scan.Range, opts)
	}
	if r.query.value(argSince) != nil {
		return a.serveChanges(x, r, scan.Range, opts)
	}

	format := pageFormat{isBinary: r.wantsBinaryPage(), isShared: r.query.value(protocol.ArgWait) != nil, keysOnly: scan.KeysOnly}
	return a.serveRange(x, r, opts, func(state engine.Reader) (Response, kv.Check, bool) {
		seen, index := state.Summarize(scan.Range)
		resp := Response{Status: http.StatusOK, Index: index, listETag: a.listETag(seen.Summary)}
		build := func() Response { return a.listResponse(x, state, scan.Range, format) }
		switch {
		case bytes.Contains(r.fields[fieldIfNoneMatch], []byte(resp.listETag)):
			resp.Status, resp.variesByAccept = http.StatusNotModified, true
		case scan.count:
			resp.mediaType = jsonType
			resp.Body = fmt.Appendf(nil, `{"count":%d}`+"\n", seen.Summary.Count)
		case !format.isShared:
			resp = build()
		default:
			shared, release := a.lists.acquire(scan.Range, format.isBinary)
			x.Defer(release)
			resp = shared.get(resp.listETag, getConnState(x).poll.start, build)
		}

		// Check the response's own ETag, since the page may come from a later state than seen.
		if resp.listETag != "" && r.fields[fieldIfMatch] != nil && !r.ifMatchHolds(resp.listETag) {
			resp = Response{Status: errOutdated.Status, Problem: errOutdated, Index: resp.Index, listETag: resp.listETag}
		}
		return resp, seen, resp.Status == http.StatusNotModified
	})
}

// listResponse returns the first page of keys in scan.
func (a *API) listResponse(x *httpserver.Exchange, state engine.Reader, scan engine.Range, format pageFormat) Response {
	var page engine.Page
	size := a.readFittingPage(scan, format, func(scan engine.Range) *engine.Page {
		page = state.Scan(scan)
		return &page
	})

	format.cursor = nextCursor(&page, scan)
	resp := a.pageResponse(x, &page, size, format)
	if resp.Status == http.StatusOK {
		resp.listETag = a.listETag(page.Summary)
	}
	return resp
}

// serveRange serves a range read, turning it into a long poll if the wait parameter is present.
func (a *API) serveRange(x *httpserver.Exchange, r *request, opts engine.ReadOptions, read readFunc) Response {
	if r.query.value(protocol.ArgWait) != nil {
		return a.serveLongPoll(x, r, opts, nil, read)
	}

	state, err := a.node.Reader(context.Background(), opts)
	if err != nil {
		return a.Fail(err, false)
	}
	resp, _, _ := read(state)
	return resp
}

// listETag returns the ETag for a range. It includes the cluster ID because a restored cluster
// could arrive at the same summary with different keys.
func (a *API) listETag(s kv.Summary) string {
	return fmt.Sprintf(`"%d-%d-%.8s"`, s.Rev, s.Count, a.node.Group.Cluster())
}

// parseScan parses a scan's query parameters. The caller must validate the resulting range.
func parseScan(query *queryParams) (scan scanQuery, err error) {
	scan.Prefix = query.value(argPrefix)
	scan.Start = query.value(argStart)
	scan.End = query.value(argEnd)
	if arg := query.value(argLimit); arg != nil {
		limit, err := parseNumber(argLimit, arg, 1)
		if err != nil {
			return scan, err
		}
		scan.Limit = int(min(limit, math.MaxInt)) // checked against engine.MaxReadKeys later
	}

	scan.Reverse = query.flag(argReverse)
	scan.KeysOnly = query.flag(argKeysOnly)
	scan.count = query.flag(argCount)

	err = cmp.Or(
		query.checkExclusive(argSince, argStart, argEnd, argCursor, argReverse),
		query.checkExclusive(argCount, argLimit, argCursor, argReverse, argKeysOnly, argSince))
	if err != nil || len(query.value(argCursor)) == 0 {
		return scan, err
	}

	c, err := parseCursor(query.value(argCursor))
	if err != nil {
		return scan, err
	}
	if c.rest.Reverse && query.isFalse(argReverse) {
		return scan, badInput(argCursor, "belongs to a scan with reverse")
	}
	if c.rest.KeysOnly && query.isFalse(argKeysOnly) {
		return scan, badInput(argCursor, "belongs to a scan with keys_only")
	}

	scan.minIndex = c.index
	scan.Range, err = c.resume(scan.Range)
	return scan, err
}
