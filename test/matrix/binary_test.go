package matrix

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/dengine/dengine/internal/protocol/kvbinary"
)

const (
	sendsBinary   = "Content-Type: " + kvbinary.MediaType
	acceptsBinary = "Accept: " + kvbinary.MediaType
)

func binaryKeys(keys ...string) string { return string(kvbinary.AppendKeys(nil, keys)) }

// binaryPage verifies the values in a page, in order.
func binaryPage(r request, want ...string) step {
	return check(r, func(_ *client, resp response) error {
		var got []string
		_, err := kvbinary.ReadPage(strings.NewReader(resp.body), func(it kvbinary.Item[string]) { got = append(got, it.Value) })
		if err != nil {
			return err
		}

		if len(got) != len(want) {
			return fmt.Errorf("got %d items, want %d", len(got), len(want))
		}
		for i := range want {
			if got[i] != want[i] {
				return fmt.Errorf("value %d = %.20q (%d bytes), want %.20q (%d bytes)", i, got[i], len(got[i]), want[i], len(want[i]))
			}
		}
		return nil
	})
}

// binaryBatch is like batch with batchOf3, in the binary form and with the given value. It encodes the
// body for each step, because replacing a placeholder would not change the length in front of it.
func binaryBatch(line, value string) step {
	return func(c *client) error {
		type ops = []kvbinary.Op[string]
		id := fmt.Sprint(c.key, "-", c.steps)
		body := kvbinary.AppendWrites(nil, []kvbinary.Write[string]{
			{IdempotencyKey: id, IsTxn: true, Ops: ops{{Kind: kvbinary.Add, Key: c.key, By: 1}}},
			{IdempotencyKey: id + "-put", Ops: ops{{Kind: kvbinary.Put, Key: c.key + "/other", Value: value}}},
			{IdempotencyKey: id + "-delete", Ops: ops{{Kind: kvbinary.Delete, Key: c.key + "/missing"}}},
		})
		resp, err := c.do(req(line, sendsBinary).with(string(body)))
		if err != nil {
			return err
		}

		results, err := kvbinary.ParseResults([]byte(resp.body), 3)
		if err != nil {
			return err
		}
		for _, result := range results {
			if result.Status != http.StatusOK {
				return &failure{symptom: errorStatus, status: result.Status, detail: fmt.Sprintf("in the batch: %.300s", result.Body)}
			}
		}

		var first txnResult
		if err := (response{body: string(results[0].Body)}).decode(&first); err != nil {
			return err
		}
		return first.verify(c)
	}
}
