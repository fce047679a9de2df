package loadgen

import (
	"net/http"
	"strconv"
	"strings"

	"github.com/dengine/dengine/internal/loadgen/noretry"
)

// A Counter verifies that every acknowledged write is executed exactly once. A single goroutine
// increments its key using compare-and-set. If the outcome of an increment is unknown, the counter
// is retired, and its final value must equal the number of acknowledged increments or exceed it by
// one.
//
// Nothing else writes to the key, so a failed precondition means that an earlier increment was
// lost, duplicated or misreported. This also retires the counter, leaving Verify to determine what
// went wrong.
type Counter struct {
	Key     string
	Acked   uint64          // number of acknowledged increments
	Outcome noretry.Outcome // outcome of the most recent increment
	Retired bool            // no further increments may be sent
	etag    string
}

// Increment sends the next increment, padding the value to at least size bytes.
func (c *Counter) Increment(client *noretry.Client, size int) (noretry.Response, error) {
	condition := []string{"If-None-Match", "*"}
	if c.etag != "" {
		condition = []string{"If-Match", c.etag}
	}
	value := strconv.FormatUint(c.Acked+1, 10)
	padding := strings.Repeat(" ", max(0, size-len(value)))
	return client.Do(http.MethodPut, "/kv/"+c.Key, []byte(value+padding), condition...)
}

// Record updates the counter with the result of Increment.
func (c *Counter) Record(r noretry.Response, err error) {
	c.Outcome = noretry.Classify(r, err)
	c.Retired = c.Outcome == noretry.Unknown
	switch {
	case err == nil && r.Status == http.StatusPreconditionFailed:
		c.Outcome = noretry.NotApplied
		c.Retired = true
	case c.Outcome == noretry.Acked:
		c.Acked++
		c.etag = r.ETag
	}
}

// Verify compares the key's final value with the acknowledged increments and returns how many were
// lost or duplicated. writes is the number of times the key was written, or 0 if it does not exist.
func (c *Counter) Verify(value string, writes uint64) (lost, duplicated uint64) {
	maxValid := c.Acked
	if c.Outcome == noretry.Unknown {
		maxValid++
	}

	count, err := strconv.ParseUint(strings.TrimRight(value, " "), 10, 64)
	switch {
	case writes == 0 && c.Acked == 0: // the key was never created
	case err != nil || count < c.Acked:
		return c.Acked - min(count, c.Acked), 0
	case count > maxValid || writes > count:
		return 0, max(count, writes) - min(count, maxValid)
	}
	return 0, 0
}
