package client

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"strings"

	"github.com/dengine/dengine/internal/protocol/kvbinary"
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

// encodeTxn returns the body of POST /kv/txn. It avoids encoding/json, which would account for a tenth
// of a write's CPU time.
func encodeTxn(ops []kvbinary.Op[string]) string {
	size := len(`{"if":[],"then":[]}`)
	for _, op := range ops {
		size += base64.StdEncoding.EncodedLen(len(op.Key)+len(op.Value)) + 64
	}

	appendList := func(b []byte, conditions bool) []byte {
		separator := ""
		for _, op := range ops {
			if (op.Kind == kvbinary.If) == conditions {
				b = appendJSONOp(append(b, separator...), op)
				separator = ","
			}
		}
		return b
	}
	b := appendList(append(make([]byte, 0, size), `{"if":[`...), true)
	b = appendList(append(b, `],"then":[`...), false)
	return string(append(b, "]}"...))
}

func appendJSONOp(b []byte, op kvbinary.Op[string]) []byte {
	b = appendBase64Field(append(b, '{'), opNames[op.Kind], op.Key)
	switch {
	case op.Kind == kvbinary.If && op.ETag == 0:
		b = append(b, `,"exists":false`...)
	case op.Kind == kvbinary.If:
		b = append(b, `,"etag":"`+strconv.FormatUint(op.ETag, 10)+`"`...)
	case op.Kind == kvbinary.Put:
		b = appendBase64Field(append(b, ','), "value", op.Value)
	case op.Kind == kvbinary.Add:
		b = strconv.AppendInt(append(b, `,"by":`...), op.By, 10)
	}

	if op.TTL != 0 {
		b = append(b, `,"ttl":"`+op.TTL.String()+`"`...)
	}
	return append(b, '}')
}

func appendBase64Field(b []byte, name, value string) []byte {
	b = append(b, `"`+name+`_base64":"`...)
	return append(base64.StdEncoding.AppendEncode(b, []byte(value)), '"')
}
