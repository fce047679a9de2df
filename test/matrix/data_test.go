package matrix

import (
	"fmt"
	"strings"
	"testing"
)

// The values of the keys with the same names.
var (
	small  = "blue"
	medium = digits(60_000)
	large  = digits(1_000_000)
)

const (
	listKeys   = 1000 // with 1 kB each
	doomedKeys = 1000 // more than a client can delete during a trial
)

// digits returns text that never repeats, so that a response with a part missing or duplicated cannot
// look right.
func digits(size int) string {
	var text strings.Builder
	for n := 0; text.Len() < size; n++ {
		fmt.Fprintf(&text, "%09d-", n)
	}
	return text.String()
}

func listKey(i int) string   { return fmt.Sprintf("list/%04d", i) }
func listValue(i int) string { return large[i*1000:][:1000] }
func doomedKey(i int) string { return fmt.Sprintf("doomed/%04d", i) }

func asJSON(value string) string { return `{"value":"` + value + `"}` }

// join returns n elements of a JSON array.
func join(n int, element func(i int) string) string {
	elements := make([]string, n)
	for i := range elements {
		elements[i] = element(i)
	}
	return strings.Join(elements, ",")
}

func allListKeys() string {
	return `{"keys":[` + join(listKeys, func(i int) string { return `"` + listKey(i) + `"` }) + `]}`
}

// deletions returns n more writes for a transaction.
func deletions(n int) string {
	return "," + join(n, func(i int) string { return fmt.Sprintf(`{"delete":"none/%d"}`, i) })
}

// seed writes the keys that the rows expect, and returns the ETag of the small one.
func seed(t *testing.T, c *conn) (etag string) {
	t.Helper()
	puts := func(n int, key, value func(int) string) request {
		return req("POST /kv/txn").with(`{"then":[` + join(n, func(i int) string {
			return fmt.Sprintf(`{"put":%q,"value":%q}`, key(i), value(i))
		}) + `]}`)
	}

	var resp response
	for _, r := range []request{
		puts(listKeys, listKey, listValue),
		puts(doomedKeys, doomedKey, func(int) string { return "" }),
		req("PUT /kv/bell"),
		req("PUT /kv/news").with("0"),
		req("PUT /kv/watched/news").with("0"),
		req("PUT /kv/large").with(large),
		req("PUT /kv/medium").with(medium),
		req("PUT /kv/small").with(small),
	} {
		var err error
		if resp, err = c.do(r); err != nil {
			t.Fatalf("%s: %v", r.line, err)
		}
	}
	return resp.header.Get("ETag")
}
