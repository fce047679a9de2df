package httpapi_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/test/harness"
)

func TestRangesMatchSortedMap(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	random := rand.New(rand.NewPCG(1, 2))
	randomKey := func(maxLen int) (key string) {
		for range random.IntN(maxLen + 1) {
			key += []string{"\x00", "/", "0", "a", "\xff"}[random.IntN(5)]
		}
		return key
	}

	model := make(map[string]bool)
	for range 150 {
		key := randomKey(3) + "a"
		model[key] = true
		c.Write(key, "v")
	}

	for range 200 {
		prefix := randomKey(1)
		bounds := []string{prefix + randomKey(2), prefix + randomKey(2)}
		slices.Sort(bounds)
		bounds = append(bounds, "")
		start, end := bounds[2*random.IntN(2)], bounds[1+random.IntN(2)]
		want := slices.DeleteFunc(slices.Sorted(maps.Keys(model)), func(key string) bool {
			return !strings.HasPrefix(key, prefix) || key < start || (end != "" && key >= end)
		})

		query := url.Values{"prefix": {prefix}, "start": {start}, "end": {end}}.Encode()
		query += []string{"", "&consistency=eventual"}[random.IntN(2)]
		wantBody(t, query+"&count", c.Do("GET", "/kv?count&"+query, ""), fmt.Sprintf(`{"count":%d}`, len(want)))

		wantValue := "v"
		if random.IntN(2) == 0 {
			query += "&keys_only"
			wantValue = ""
		}
		if random.IntN(2) == 0 {
			query += "&reverse"
			slices.Reverse(want)
		}

		// Later pages either repeat the parameters or rely on the cursor.
		limit := fmt.Sprint("&limit=", 1+random.IntN(30))
		repeated := []string{"", query}[random.IntN(2)]
		var got []string
		for page := getPage(c, query+limit); len(got) <= len(want); page = getPage(c, repeated+limit+"&cursor="+page.Cursor) {
			for _, it := range page.Items {
				got = append(got, it.Key+string(it.KeyBytes))
				if it.Value != wantValue {
					t.Fatalf("%s: value = %q, want %q", query, it.Value, wantValue)
				}
			}
			if page.Cursor == "" {
				break
			}
		}
		if !slices.Equal(got, want) {
			t.Fatalf("%s: keys = %q, want %q", query+limit, got, want)
		}
	}
}

func TestKeysOnlyIgnoresSizeOfValues(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	for _, key := range []string{"a", "b", "c", "d", "e"} {
		c.Write(key, strings.Repeat("v", 1<<20))
	}

	for _, query := range []string{"keys_only", "keys_only=true", "keys_only&since="} {
		if got, want := getPage(c, query).keys(), "a b c d e"; got != want {
			t.Errorf("%s: keys = %q, want %q", query, got, want)
		}
		if resp := c.Do("GET", "/kv?"+query, ""); strings.Contains(resp.Body, "value") {
			t.Errorf("%s: body = %.100s, want no values", query, resp.Body)
		}
	}
}

func TestListRejectsSenselessCombinations(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	c.Write("a", "1")
	c.Write("b", "2")
	forward := "&cursor=" + getPage(c, "limit=1").Cursor
	backward := "&cursor=" + getPage(c, "limit=1&reverse").Cursor

	for query, wantMessage := range map[string]string{
		"reverse=no":            `reverse: bad input: \"no\": want true or false`,
		"reverse=false&reverse": "reverse: bad input: given twice",
		"keys_only=0":           `keys_only: bad input: \"0\": want true or false`,
		"count=5":               `count: bad input: \"5\": want true or false`,
		"count&limit=5":         "cannot be combined with limit",
		"count&reverse":         "cannot be combined with reverse",
		"count&keys_only":       "cannot be combined with keys_only",
		"count&since=":          "cannot be combined with since",
		"count" + forward:       "cannot be combined with cursor",
		"since=&end=b":          "cannot be combined with end",
		"since=&reverse":        "cannot be combined with reverse",
		"prefix=a&end=b":        "does not start with the prefix",
		"start=b&end=a&reverse": "start is the lower bound",
		"reverse" + forward:     "belongs to a scan without reverse",
		"keys_only" + forward:   "belongs to a scan without keys_only",
		"end=c" + forward:       "belongs to a scan with the end",
		"start=a" + backward:    "belongs to a scan with the start",
	} {
		resp := c.Do("GET", "/kv?"+query, "")
		wantError(t, query, resp, 400, "bad_request")
		wantBodyContains(t, query, resp, wantMessage)
	}
}

func TestListNeedsPermissionForWholeRange(t *testing.T) {
	t.Parallel()
	c, secrets := startWithTokens(t, "shop read:shop/", "all read:")
	for _, key := range []string{"a", "shop/a", "shop/b"} {
		c.Write(key, "v")
	}
	var page jsonPage
	decodeOK(t, c.Do("GET", "/kv?reverse&limit=1", "", "Authorization: Bearer "+secrets[1]), &page)

	for query, status := range map[string]int{
		"prefix=shop/&count":             200,
		"prefix=shop/&end=shop/b":        200,
		"start=shop/a&end=shop/z":        200,
		"start=shop/&end=shop0&reverse":  200,
		"count":                          403,
		"keys_only":                      403,
		"start=shop/a":                   403,
		"end=shop/z&reverse":             403,
		"start=shop&end=shop0":           403,
		"start=shop/&end=shop00&count":   403,
		"start=shop/&end=shop1":          403,
		"cursor=" + page.Cursor:          403,
		"prefix=shop/&start=a&end=a/":    400,
		"start=shop/&end=shop0&wait=1ms": 200,
	} {
		wantStatus(t, query, c.Do("GET", "/kv?"+query, "", "Authorization: Bearer "+secrets[0]), status)
	}
}

// Long polls for the same prefix share a response only if all their options are the same.
func TestLongPollsHonourListOptions(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	c.Write("b", "1")
	tag := "If-None-Match: " + c.Do("GET", "/kv", "").Header.Get("ETag")

	polls := make(map[string]<-chan harness.Response)
	for _, query := range []string{"", "reverse", "keys_only", "count", "end=c"} {
		polls[query] = startLongPoll(c, "/kv?wait=25s&"+query, tag)
	}

	c.Write("a", "2")
	for query, done := range polls {
		wantBody(t, query, <-done, c.Do("GET", "/kv?"+query, "").Body+"\n")
	}
}

func TestReadsHonourIfMatch(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	c.Write("a", "1")

	for _, path := range []string{"/kv/a", "/kv/a?raw", "/kv/a?wait=1ms", "/kv", "/kv?count", "/kv?wait=1ms"} {
		old := c.Do("GET", path, "").Header.Get("ETag")
		c.Write("a", "2")
		current := c.Do("GET", path, "").Header.Get("ETag")

		for tags, status := range map[string]int{
			current: 200, "*": 200, old + ", " + current: 200, old: 412, "W/" + current: 412, "unquoted": 400,
		} {
			wantStatus(t, "HEAD "+path+" if "+tags, c.Do("HEAD", path, "", "If-Match: "+tags), status)
		}

		// If-Match is evaluated before If-None-Match.
		resp := c.Do("GET", path, "", "If-Match: "+old, "If-None-Match: "+current)
		wantError(t, path, resp, 412, "precondition_failed")
		wantHeader(t, path, resp, "ETag", current)
		wantStatus(t, path, c.Do("GET", path, "", "If-Match: "+current, "If-None-Match: "+current), 304)
	}

	// Conditions don't apply to a request that fails anyway (RFC 9110, section 13.2.1).
	wantStatus(t, "missing key", c.Do("GET", "/kv/missing", "", "If-Match: *"), 404)
	wantStatus(t, "since", c.Do("GET", "/kv?since=", "", `If-Match: "1"`), 400)
}

func TestAcceptWeights(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	c.Write("a", "1")

	const raw, json = "1", `{"value":"1"}`
	for accept, want := range map[string]string{
		"application/octet-stream;q=0":                           json,
		"application/octet-stream ; Q=0.000, */*":                json,
		"application/octet-stream;q=0.5, application/json":       json,
		"application/octet-stream;q=0.5, */*":                    json,
		"application/octet-stream;q=0.001":                       raw,
		"application/json, application/octet-stream":             json,
		"application/octet-stream, application/json":             json,
		"application/octet-stream;q=0.5, application/json;q=0.5": json,
		"application/octet-stream, application/json;q=0.9":       raw,
		"application/octet-stream, */*":                          raw,
		"application/octet-stream, application/*":                raw,
		"application/octet-stream;q=0.5, application/*;q=0, */*": raw,
	} {
		wantBody(t, accept, c.Do("GET", "/kv/a", "", "Accept: "+accept), want)
	}
}

func TestFlagsAcceptTrueAndFalse(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	c.Write("a", "1")
	c.Write("b", "2")

	for _, test := range []struct{ method, target, flag, body string }{
		{"GET", "/kv/a?", "raw", ""},
		{"GET", "/kv?", "reverse", ""},
		{"GET", "/kv?", "keys_only", ""},
		{"GET", "/kv?", "count", ""},
		{"GET", "/kv?limit=5&", "count", ""}, // a flag that is false conflicts with nothing
		{"GET", "/kv?count&", "reverse", ""},
		{"POST", "/kv/get?", "partial", `{"keys":["a",""]}`},
	} {
		off := c.Do(test.method, test.target, test.body).Body
		on := c.Do(test.method, test.target+test.flag, test.body).Body
		if on == off {
			t.Errorf("%s has no effect on %s", test.flag, test.target)
		}
		for value, want := range map[string]string{"=": on, "=true": on, "=false": off} {
			target := test.target + test.flag + value
			wantBody(t, target, c.Do(test.method, target, test.body), want)
		}
	}

	for _, flag := range []string{"reverse", "keys_only"} {
		next := "/kv?" + flag + "=false&cursor="
		wantStatus(t, flag+" stays off", c.Do("GET", next+getPage(c, "limit=1").Cursor, ""), 200)
		wantStatus(t, flag+" contradicts the cursor", c.Do("GET", next+getPage(c, "limit=1&"+flag).Cursor, ""), 400)
	}
}
