package client

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"net/http"
	"strings"
)

// DoJSON is like [Client.Do], but takes the transaction and returns the response in the JSON format
// of POST /kv/txn; see docs/reference/api.md. It also returns the response with [ErrConditionFailed].
func (c *Client) DoJSON(ctx context.Context, txn []byte) ([]byte, error) {
	var resp response
	err := c.writeInOrder(ctx, keysWrittenByJSON(txn), func(r request) (err error) {
		r.method, r.path, r.body = http.MethodPost, "/kv/txn", string(txn)
		resp, err = c.send(ctx, r)
		if err != nil {
			return err
		}

		var body txnResponse
		if json.Unmarshal(resp.body, &body) != nil || body.Results == nil {
			return r.unknownOutcome(unexpectedResponse("no results"))
		}
		return nil
	})
	if err != nil && !errors.Is(err, ErrConditionFailed) {
		return nil, err
	}
	return resp.body, err
}

// keysWrittenByJSON returns the keys that a transaction writes. Reporting errors is left to the
// cluster, so a transaction that cannot be parsed counts as writing every key.
func keysWrittenByJSON(txn []byte) []keySpan {
	var body struct{ Then []map[string]any }
	if json.Unmarshal(txn, &body) != nil {
		return []keySpan{allKeys}
	}

	var keys []keySpan
	for _, write := range body.Then {
		for field, value := range write {
			key, isText := value.(string)
			name, isBase64 := strings.CutSuffix(field, "_base64")
			if !isText || name == "value" || name == "ttl" || name == "by" {
				continue
			}

			if isBase64 {
				decoded, err := base64.StdEncoding.DecodeString(key)
				if err != nil {
					return []keySpan{allKeys}
				}
				key = string(decoded)
			}
			keys = append(keys, keySpan{key, name == "delete_prefix"})
		}
	}
	return keys
}
