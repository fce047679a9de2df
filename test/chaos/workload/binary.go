package workload

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/loadgen/noretry"
	"github.com/dengine/dengine/internal/protocol/kvbinary"
	"github.com/dengine/dengine/test/chaos/history"
)

// This file translates between the workloads' JSON and the binary form that the Go client uses.

// do sends a request. Half of the attempts at a transaction with an idempotency key go in a binary
// batch instead, so that each form gets to retry the other.
func (c *client) do(target *endpoint, method, path, body string, headers ...string) (noretry.Response, error) {
	i := slices.Index(headers, "Idempotency-Key")
	if path != "/kv/txn" || i < 0 || c.oneIn(2) {
		return target.Do(method, path, []byte(body), headers...)
	}

	batch := kvbinary.AppendWrites(nil, []kvbinary.Write[string]{{IdempotencyKey: headers[i+1], IsTxn: true, Ops: binaryOps(body)}})
	resp, err := target.Do(http.MethodPost, "/kv/batch", batch, "Content-Type", kvbinary.MediaType)
	if err != nil || !resp.OK() {
		return resp, err
	}

	results, err := kvbinary.ParseResults(resp.Body, 1)
	if err != nil {
		return resp, err
	}
	resp.Status, resp.Replayed, resp.Body = results[0].Status, results[0].Replayed, results[0].Body
	resp.ContentType = "application/json"
	if results[0].OutcomeUnknown {
		resp.Outcome = "unknown"
	}
	return resp, nil
}

// binaryOps converts a transaction that a workload has generated.
func binaryOps(txn string) (ops []kvbinary.Op[string]) {
	var body struct {
		If   []struct{ Key, ETag string }
		Then []struct {
			Put, Delete, Add, Value, TTL string
			DeletePrefix                 string `json:"delete_prefix"`
			By                           int64
		}
	}
	if err := json.Unmarshal([]byte(txn), &body); err != nil {
		panic(err)
	}

	for _, check := range body.If {
		etag, _ := strconv.ParseUint(strings.Trim(check.ETag, `"`), 10, 64) // 0 if the key must not exist
		ops = append(ops, kvbinary.Op[string]{Kind: kvbinary.If, Key: check.Key, ETag: etag})
	}

	for _, change := range body.Then {
		op := kvbinary.Op[string]{Value: change.Value, By: change.By}
		op.TTL, _ = time.ParseDuration(change.TTL) // 0 if there is none
		switch {
		case change.Put != "":
			op.Kind, op.Key = kvbinary.Put, change.Put
		case change.Delete != "":
			op.Kind, op.Key = kvbinary.Delete, change.Delete
		case change.Add != "":
			op.Kind, op.Key = kvbinary.Add, change.Add
		default:
			op.Kind, op.Key = kvbinary.DeletePrefix, change.DeletePrefix
		}
		ops = append(ops, op)
	}
	return ops
}

// decodePage returns the keys that exist and the cursor from a response to GET /kv or POST /kv/get.
func decodePage(resp noretry.Response) (found []history.Item, cursor string, err error) {
	found = []history.Item{}
	if resp.ContentType == kvbinary.MediaType {
		header, err := kvbinary.ReadPage(bytes.NewReader(resp.Body), func(it kvbinary.Item[string]) {
			if it.ETag != 0 {
				found = append(found, history.Item{Key: it.Key, Value: it.Value, Writes: it.Writes})
			}
		})
		return found, header.Cursor, err
	}

	var page struct {
		Items []struct {
			history.Item
			Found *bool // only set by POST /kv/get
		}
		Cursor string
	}
	if err := json.Unmarshal(resp.Body, &page); err != nil {
		return nil, "", fmt.Errorf("decoding a page: %w", err)
	}
	for _, it := range page.Items {
		if it.Found == nil || *it.Found {
			found = append(found, it.Item)
		}
	}
	return found, page.Cursor, nil
}
