package httpapi_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/test/harness"
)

// parseChanges decodes a response to GET /kv?since=. It returns a summary such as "a=1 -b more" and
// the next position.
func parseChanges(t *testing.T, resp harness.Response) (text, since string) {
	t.Helper()
	var page struct {
		Items []struct {
			Key, Value string
			Found      bool
		}
		Since string
		More  bool
	}
	decodeOK(t, resp, &page)
	if page.Since == "" {
		t.Fatalf("body = %s, want a non-empty \"since\" field", resp.Body)
	}

	var words []string
	for _, it := range page.Items {
		word := "-" + it.Key
		if it.Found {
			word = it.Key + "=" + it.Value
		}
		words = append(words, word)
	}
	if page.More {
		words = append(words, "more")
	}
	return strings.Join(words, " "), page.Since
}

func TestClientCanListKeysChangedSinceItsLastRequest(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	since := ""
	expect := func(query, want string) {
		t.Helper()
		start := time.Now()
		var got string
		got, since = parseChanges(t, c.Do("GET", "/kv?prefix=p/&limit=2&since="+since+query, ""))
		if got != want {
			t.Fatalf("changes listed since the previous request = %q, want %q", got, want)
		}
		if elapsed := time.Since(start); elapsed > 20*time.Second {
			t.Fatalf("listing changes took %v, want an immediate response", elapsed)
		}
	}

	expect("&wait=25s", "")
	since = ""
	for _, key := range []string{"p/a", "p/b", "p/c", "q"} {
		c.Write(key, "1")
	}
	expect("&wait=25s", "p/a=1 p/b=1 more")
	c.Do("DELETE", "/kv/p/c", "")
	expect("&wait=25s", "") // returns immediately to tell the client that it has caught up

	c.Do("POST", "/kv/txn", `{"then":[{"delete":"p/a"},{"put":"p/c","value":"2"},{"put":"p/d","value":"2"}]}`)
	expect("", "-p/a p/c=2 more")
	c.Write("p/b", "3")
	expect("", "p/d=2 more")
	expect("&wait=25s", "p/b=3")
	expect("&wait=10ms", "")

	waiting := startLongPoll(c, "/kv?prefix=p/&wait=25s&since="+since)
	c.Write("q", "4")
	c.Do("POST", "/kv/txn", `{"then":[{"touch":"p/b","ttl":"1s"}]}`)
	if got, _ := parseChanges(t, <-waiting); got != "-p/b" {
		t.Errorf("changes listed after key p/b expired = %q, want its deletion (-p/b)", got)
	}
}

func TestWatcherIsNotAffectedByDeletionsElsewhere(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	c.Write("p/a", "1")
	c.Write("p/b", "1")
	_, since := parseChanges(t, c.Do("GET", "/kv?prefix=p/&since=", ""))

	var puts []string
	for i := range 240 {
		puts = append(puts, fmt.Sprintf(`{"put":"q/%04000d","value":""}`, i))
	}
	deleteElsewhere := func() {
		for range 10 { // more than the node remembers
			wantStatus(t, "puts", c.Do("POST", "/kv/txn", `{"then":[`+strings.Join(puts, ",")+`]}`), 200)
			wantStatus(t, "deletion", c.Do("POST", "/kv/txn", `{"then":[{"delete_prefix":"q/"}]}`), 200)
		}
	}

	deleteElsewhere()
	if got, _ := parseChanges(t, c.Do("GET", "/kv?prefix=p/&wait=1ms&since="+since, "")); got != "" {
		t.Errorf("changes to an unchanged prefix = %q, want none", got)
	}

	waiting := startLongPoll(c, "/kv?prefix=p/&wait=25s&since="+since)
	deleteElsewhere()
	c.Do("POST", "/kv/txn", `{"then":[{"delete":"p/a"},{"put":"p/c","value":"2"}]}`)
	if got, _ := parseChanges(t, <-waiting); got != "-p/a p/c=2" {
		t.Errorf("changes that ended the poll = %q, want -p/a p/c=2", got)
	}

	// This client was not connected when p/a was deleted.
	wantError(t, "the old position", c.Do("GET", "/kv?prefix=p/&wait=25s&since="+since, ""), 410, "too_old")
}

func TestInvalidSinceParameterIsRejected(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t, func(cfg *engine.Config) { cfg.ReadTimeout = time.Second })
	_, since := parseChanges(t, c.Do("GET", "/kv?prefix=p/&since=", ""))
	var later kv.Machine
	later.Advance(1<<40, 1)
	future, _ := later.Items().Changes("p/", kv.Position{}, nil)

	for query, want := range map[string]string{
		"prefix=p/&since=nonsense":                                     "410 too_old",
		"prefix=p/&wait=25s&since=" + since[1:]:                        "410 too_old",
		"prefix=q/&since=" + since:                                     "410 too_old",
		"prefix=p/&since=" + future.Text("other", "p/"):                "410 too_old",
		"prefix=p/&since=" + future.Text(c.Node.Group.Cluster(), "p/"): "503 behind",
		"prefix=p/&since=&start=p/a":                                   "400 bad_request",
		"prefix=p/&since=&cursor=":                                     "400 bad_request",
		"prefix=p/&since=&limit=1001":                                  "400 bad_request",
	} {
		resp := c.Do("GET", "/kv?"+query, "")
		var problem struct{ Error string }
		_ = json.Unmarshal([]byte(resp.Body), &problem) // a decoding error fails the check below
		if got := fmt.Sprint(resp.Status, " ", problem.Error); got != want {
			t.Errorf("GET /kv?%s = %s, want %s", query, got, want)
		}
	}
}
