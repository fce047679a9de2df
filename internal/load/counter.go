package load

import (
	"net/http"
	"strconv"
	"strings"

	"github.com/dengine/dengine/internal/load/noretry"
)

// Counter checks whether every acknowledged write is executed exactly once. It is a key whose value
// one goroutine increments by compare-and-set. If the outcome of an increment is unknown, the
// counter is not used any more. Its final value must then be the number of acknowledged increments,
// or one more.
//
// Only the counter writes its key. If the condition of an increment fails, an earlier increment was
// therefore lost or applied twice, or its response was wrong. The counter is then not used any more
// either, and Judge finds the error.
type Counter struct {
	Key     string
	Acked   uint64          // number of acknowledged increments
	Outcome noretry.Outcome // of the last increment
	Ended   bool            // the counter must not be used any more
	etag    string
}

// Increment sends the next increment, with a value of at least size bytes.
func (c *Counter) Increment(client *noretry.Client, size int) (noretry.Response, error) {
	condition := []string{"If-None-Match", "*"}
	if c.etag != "" {
		condition = []string{"If-Match", c.etag}
	}
	value := strconv.FormatUint(c.Acked+1, 10)
	padding := strings.Repeat(" ", max(0, size-len(value)))
	return client.Do(http.MethodPut, "/kv/"+c.Key, []byte(value+padding), condition...)
}

// Note processes the results of Increment.
func (c *Counter) Note(r noretry.Response, err error) {
	c.Outcome = noretry.OutcomeOf(r, err)
	c.Ended = c.Outcome == noretry.Unknown
	switch {
	case err == nil && r.Status == http.StatusPreconditionFailed:
		c.Outcome = noretry.NotApplied
		c.Ended = true
	case c.Outcome == noretry.Acked:
		c.Acked++
		c.etag = r.ETag
	}
}

// Judge compares the final value of the key with the acknowledged increments, and returns how many
// were lost or executed twice. writes is how often the key has been written, or 0 if it does not
// exist.
func (c *Counter) Judge(value string, writes uint64) (lost, doubled uint64) {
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
