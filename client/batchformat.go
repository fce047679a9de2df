package client

import (
	"cmp"
	"encoding/json"
	"net/http"
	"strconv"
	"strings"
)

// batchFormat translates between calls and the request and response that they share.
type batchFormat interface {
	// combine returns the request for one or more calls.
	combine(calls []*batchedCall) request
	// split stores each call's part of a successful response in the call.
	split(resp response, calls []*batchedCall) error
}

// readFormat batches reads with POST /kv/get?partial.
type readFormat struct{ level Consistency }

func (f readFormat) combine(calls []*batchedCall) request {
	keys := make([]string, len(calls))
	for i, call := range calls {
		keys[i] = call.op.key
	}

	r := request{}.asRead(f.level, keys)
	r.path += "&partial"
	return r
}

func (readFormat) split(resp response, calls []*batchedCall) error {
	all, ok := scanItems(string(resp.body), len(calls))
	if !ok {
		var p page
		if err := json.Unmarshal(resp.body, &p); err != nil {
			return unexpectedResponse("no JSON")
		}
		all = p.Items
	}

	byKey := make(map[string][]wireItem, len(all))
	for i, w := range all {
		byKey[w.Key+string(w.KeyBytes)] = all[i : i+1]
	}
	for _, call := range calls {
		if items, ok := byKey[call.op.key]; ok {
			call.resp = response{status: http.StatusOK, items: items}
		}
	}
	return nil
}

// scanItems is a fast path that decodes a read response with about n items, exactly as nodes format
// it. It returns false for anything else, including keys or values that are not UTF-8.
func scanItems(body string, n int) ([]wireItem, bool) {
	// field consumes prefix and the string that follows it. The escapes that nodes use mean the same
	// in Go as in JSON.
	field := func(prefix string, dst *string) bool {
		rest, ok := strings.CutPrefix(body, prefix)
		if !ok || !strings.HasPrefix(rest, `"`) {
			return false
		}
		if text, after, ok := strings.Cut(rest[1:], `"`); ok && !strings.Contains(text, `\`) {
			*dst, body = strings.Clone(text), after // so that one value does not keep the whole response alive
			return true
		}

		quoted, err := strconv.QuotedPrefix(rest)
		if err != nil {
			return false
		}

		*dst, _ = strconv.Unquote(quoted) // already validated
		body = rest[len(quoted):]
		return true
	}

	items := make([]wireItem, 0, n)
	for opening := `{"items":[{"key":`; body != "]}\n"; opening = `,{"key":` {
		var w wireItem
		if !field(opening, &w.Key) {
			return nil, false
		}
		missing := strings.HasPrefix(body, `,"found":false`)
		w.Queued = strings.HasPrefix(body, `,"found":false,"queued":true`)
		if !missing && (!field(`,"found":true,"value":`, &w.Value) || !field(`,"etag":`, &w.ETag)) {
			return nil, false
		}

		_, body, _ = strings.Cut(body, "}") // skip the fields that Get does not return
		items = append(items, w)
	}
	return items, true
}

// writeFormat batches writes with POST /kv/batch.
type writeFormat struct{}

func (writeFormat) combine(calls []*batchedCall) request {
	parts := make([]string, 0, 4*len(calls)+1)
	opening := `{"writes":[{"idempotency_key":"`
	for _, call := range calls {
		// The form must match the call's own request, or a retry would count as a different write.
		object := call.body
		if call.method != http.MethodPost {
			object = encodePlain(call.op)
		}
		parts = append(parts, opening, cmp.Or(call.idempotencyKey, call.batchKey), `",`, object[1:])
		opening = `,{"idempotency_key":"`
	}

	return request{
		method:  http.MethodPost,
		path:    "/kv/batch?failfast",
		body:    strings.Join(append(parts, "]}"), ""),
		isWrite: true,
		// Nodes ignore this key, but it tells proxies that the request is safe to retry.
		idempotencyKey: cmp.Or(calls[0].idempotencyKey, calls[0].batchKey),
	}
}

// encodePlain is like op.encode for a plain PUT or DELETE, whose key never needs escaping. It
// avoids base64 where it can, because nodes parse unescaped text without copying it.
func encodePlain(op Op) string {
	if op.name != "put" || op.ttl != 0 || needsEscaping(op.value) {
		return op.encode()
	}
	return `{"put":"` + op.key + `","value":"` + op.value + `"}`
}

func needsEscaping(text string) bool {
	for _, c := range []byte(text) {
		if c < ' ' || c > '~' || c == '"' || c == '\\' {
			return true
		}
	}
	return false
}

func (writeFormat) split(resp response, calls []*batchedCall) error {
	results, ok := scanPutResults(string(resp.body), len(calls))
	if !ok {
		var body struct{ Results []writeResult }
		body.Results = make([]writeResult, 0, len(calls))
		if err := json.Unmarshal(resp.body, &body); err != nil {
			return unexpectedResponse("no JSON")
		}
		results = body.Results
	}
	if len(results) != len(calls) {
		return unexpectedResponse("wrong number of results")
	}

	for i, call := range calls {
		callResp := results[i].response(resp)
		switch {
		case callResp.status == http.StatusOK:
			call.resp = callResp
		case isRetryable(callResp.status) && !mayHaveExecuted(callResp):
			// The write has to wait, for example for a held key. The server itself is healthy.
		default:
			call.resp, call.err = callResp, parseError(callResp)
		}
	}
	return nil
}

// scanPutResults is a fast path that decodes the response to n successful puts, exactly as nodes
// format it. It returns false for anything else. Speed matters because all n callers are waiting.
func scanPutResults(body string, n int) ([]writeResult, bool) {
	const success = "\n" + `{"status":200,"etag":"\"`

	results := make([]writeResult, n)
	opening := `{"results":[` + success
	for i := range results {
		rest, ok := strings.CutPrefix(body, opening)
		if !ok {
			return nil, false
		}
		body = strings.TrimLeft(rest, "0123456789")
		results[i] = writeResult{Status: http.StatusOK, ETag: rest[:len(rest)-len(body)]}
		opening = `\""},` + success
	}
	return results, body == `\""}`+"\n]}\n"
}

// writeResult is an element of the response to POST /kv/batch.
type writeResult struct {
	Status   int             `json:"status"`
	ETag     string          `json:"etag"`
	Replayed bool            `json:"replayed"`
	Outcome  string          `json:"outcome"`
	Body     json.RawMessage `json:"body"`
}

// response converts the batch's response into the one that this write would have received alone.
func (w writeResult) response(resp response) response {
	resp.status, resp.etag, resp.body = w.Status, w.ETag, w.Body
	if w.Status == http.StatusOK {
		return resp
	}

	resp.header = resp.header.Clone()
	resp.header.Del("Idempotency-Replayed")
	if w.Replayed {
		resp.header.Set("Idempotency-Replayed", "true")
	}
	if w.Outcome != "" {
		resp.header.Set("Dengine-Outcome", w.Outcome)
	}
	return resp
}
