package httpapi

import (
	"net/http"
	"strconv"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/protocol/kvbinary"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kvjson"
)

// pageResponse builds the response for a multi-key read. size comes from format.measure.
func (a *API) pageResponse(x *httpserver.Exchange, page *engine.Page, size int, format pageFormat) Response {
	size += len(format.cursor) + len(format.since) + maxPageFieldBytes
	reserve := x.Reserve
	if len(page.Items) == 1 {
		reserve = func(size int) bool { return a.reserveValue(x, size) }
	}
	if size > LargeBodyBytes && !reserve(size) {
		return a.Fail(errNoMemory, false)
	}

	resp := Response{Status: http.StatusOK, Index: page.Index, variesByAccept: true}
	if format.isShared || size <= LargeBodyBytes {
		resp.Body = make([]byte, 0, size)
	} else {
		resp.Body = x.Borrow(size)
	}

	if format.isBinary {
		resp.mediaType, resp.Body = kvbinary.MediaType, appendBinaryPage(resp.Body, page, format)
	} else {
		resp.mediaType, resp.Body = jsonType, appendJSONPage(resp.Body, page, format)
	}
	return resp
}

// maxPageFieldBytes covers a page's fields in either form, except for the text of its cursor or position.
const maxPageFieldBytes = len(`,"cursor":"","since":"","more":false,"reset":true`)

// wantsBinaryPage reports whether the client asks for the items in the binary form.
func (r *request) wantsBinaryPage() bool {
	return prefers(r.fields[fieldAccept], kvbinary.MediaType) || (r.endpoint == protocol.EndpointGetMany && r.isBinary())
}

// reserveValue reserves memory for a response that holds a single value. A value that was stored
// under a higher max-value-bytes can exceed the whole budget, so it counts as half of the budget,
// which lets a client read one at a time.
func (a *API) reserveValue(x *httpserver.Exchange, size int) bool {
	return x.Reserve(min(size, a.limits.MemoryBytes/2))
}

// readFittingPage calls read for a page of scan, and again with a lower limit if its response would be
// larger than a request may be. Escaping can expand values sixfold, and a node with little memory
// could never send such a page. It returns the size of the last page, as format.measure does.
func (a *API) readFittingPage(scan engine.Range, format pageFormat, read func(engine.Range) *engine.Page) (size int) {
	for {
		page := read(scan)
		size, scan.Limit = format.measure(page, a.limits.BodyBytes)
		if scan.Limit == len(page.Items) {
			return size
		}
	}
}

// measure returns how many of a page's items fit in limit bytes, counting the first one even if
// it does not. If all of them fit, size is an upper bound on the page's, excluding the fields after
// its items. Otherwise, it is above the limit.
func (f *pageFormat) measure(page *engine.Page, limit int) (size, fitting int) {
	// Worst-case size of an item, not counting its key and value.
	const overhead = len(`{,"found":false,,"etag":"\"18446744073709551615\"",` +
		`"writes":18446744073709551615,"ttl":"31536000.0s"},`)

	size = len(`{"items":[]}` + "\n")
	var key []byte
	for i := range page.Items {
		item := &page.Items[i]
		if f.isBinary {
			size += len(item.Key) + len(item.Value) + kvbinary.ItemOverhead
		} else {
			key = append(key[:0], item.Key...)
			size += kvjson.FieldLen("key", key) + kvjson.FieldLen("value", item.Value) + overhead
		}
		if size > limit && i > 0 {
			return size, i
		}
	}
	return size, len(page.Items)
}

// A pageFormat holds a page's form and its optional parts.
type pageFormat struct {
	isBinary     bool
	isShared     bool // other requests may send the response too
	includeFound bool // give every item a "found" field
	keysOnly     bool // omit the values

	cursor, since string // neither needs escaping
	more          bool   // only sent with since
	isReset       bool   // in a watch, the page starts from an empty copy
	fit           int    // see kvbinary.Header
}

func appendBinaryPage(b []byte, page *engine.Page, format pageFormat) []byte {
	header := kvbinary.Header{Items: len(page.Items), Cursor: format.cursor, Since: format.since, More: format.more, Fit: format.fit}
	b = header.Append(b)
	for i := range page.Items {
		item := &page.Items[i]
		encoded := kvbinary.Item[[]byte]{Key: item.Key, TTL: item.TTL, Queued: item.Queued}
		if item.Found {
			encoded.ETag, encoded.Writes = uint64(item.ETag), item.Writes
		}
		if item.Found && !format.keysOnly {
			encoded.Value = item.Value
		}
		b = kvbinary.AppendItem(b, encoded)
	}
	return b
}

// appendJSONPage appends page to b as {"items":[…]}.
func appendJSONPage(b []byte, page *engine.Page, format pageFormat) []byte {
	b = append(b, `{"items":[`...)
	var text []byte
	for i := range page.Items {
		item := &page.Items[i]
		if i > 0 {
			b = append(b, ',')
		}

		text = append(text[:0], item.Key...)
		b = append(b, '{')
		b = kvjson.AppendField(b, "key", text)
		if format.includeFound {
			b = append(b, `,"found":`...)
			b = strconv.AppendBool(b, item.Found)
		}
		if item.Queued {
			b = append(b, `,"queued":true`...)
		}
		if item.Found && !format.keysOnly {
			b = appendNextField(b, "value", item.Value)
		}
		if item.Found {
			text = item.ETag.AppendTo(text[:0])
			b = appendNextField(b, "etag", text)
			b = append(b, `,"writes":`...)
			b = strconv.AppendUint(b, item.Writes, 10)
		}
		if item.TTL != 0 {
			b = appendNextField(b, argTTL, []byte(formatTTL(item.TTL)))
		}
		b = append(b, '}')
	}

	b = append(b, ']')
	if format.cursor != "" {
		b = appendNextField(b, argCursor, []byte(format.cursor))
	}
	if format.since != "" {
		b = appendNextField(b, argSince, []byte(format.since))
		b = strconv.AppendBool(append(b, `,"more":`...), format.more)
	}
	if format.isReset {
		b = append(b, `,"reset":true`...)
	}
	return append(b, "}\n"...)
}

// appendNextField appends a comma followed by a JSON field.
func appendNextField(b []byte, name string, value []byte) []byte {
	b = append(b, ',')
	return kvjson.AppendField(b, name, value)
}
