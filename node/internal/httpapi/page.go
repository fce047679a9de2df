package httpapi

import (
	"net/http"
	"strconv"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kvjson"
)

// pageResponse builds the response for a multi-key read. size comes from measurePage.
func (a *API) pageResponse(x *httpserver.Exchange, page *engine.Page, size int, format pageFormat) Response {
	size += len(format.fields)
	reserve := x.Reserve
	if len(page.Items) == 1 {
		reserve = func(size int) bool { return a.reserveValue(x, size) }
	}
	if size > LargeBodyBytes && !reserve(size) {
		return a.Fail(errNoMemory, false)
	}

	body := appendPage(make([]byte, 0, size), page, format)
	return Response{Status: http.StatusOK, Index: page.Index, mediaType: jsonType, Body: body}
}

// reserveValue reserves memory for a response that holds a single value. A value that was stored
// under a higher max-value-bytes can exceed the whole budget, so it counts as half of the budget,
// which lets a client read one at a time.
func (a *API) reserveValue(x *httpserver.Exchange, size int) bool {
	return x.Reserve(min(size, a.limits.MemoryBytes/2))
}

// readFittingPage calls read for a page of scan, and again with a lower limit if its JSON would be
// larger than a request may be. Escaping can expand values sixfold, and a node with little memory
// could never send such a page. It returns the size of the last page, as measurePage does.
func (a *API) readFittingPage(scan engine.Range, read func(engine.Range) *engine.Page) (size int) {
	for {
		page := read(scan)
		size, scan.Limit = measurePage(page, a.limits.BodyBytes)
		if scan.Limit == len(page.Items) {
			return size
		}
	}
}

// measurePage returns how many of a page's items fit in limit bytes, counting the first one even if
// it does not. If all of them fit, size is an upper bound on appendPage's output, excluding any extra
// fields. Otherwise, it is above the limit.
func measurePage(page *engine.Page, limit int) (size, fitting int) {
	// Worst-case size of an item, not counting its key and value.
	const overhead = len(`{,"found":false,,"etag":"\"18446744073709551615\"",` +
		`"writes":18446744073709551615,"ttl":"31536000.0s"},`)

	size = len(`{"items":[]}` + "\n")
	var key []byte
	for i := range page.Items {
		key = append(key[:0], page.Items[i].Key...)
		size += kvjson.FieldLen("key", key) + kvjson.FieldLen("value", page.Items[i].Value) + overhead
		if size > limit && i > 0 {
			return size, i
		}
	}
	return size, len(page.Items)
}

// A pageFormat lists the optional parts of a page.
type pageFormat struct {
	includeFound bool   // give every item a "found" field
	keysOnly     bool   // omit the values
	fields       []byte // extra JSON fields to insert after the items, each with a leading comma
}

// appendPage appends page to b as {"items":[…]}.
func appendPage(b []byte, page *engine.Page, format pageFormat) []byte {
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
	b = append(b, format.fields...)
	return append(b, "}\n"...)
}

// appendNextField appends a comma followed by a JSON field.
func appendNextField(b []byte, name string, value []byte) []byte {
	b = append(b, ',')
	return kvjson.AppendField(b, name, value)
}
