package browser

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/dengine/dengine/test/harness"
)

var watchFunctionRE = regexp.MustCompile("(?s)```js\n(function watch\\(.*?)```")

func TestDocumentedEventSourceFollowsFaults(t *testing.T) {
	t.Parallel()
	findChromium(t)
	reference, err := os.ReadFile("../../docs/reference/api.md")
	if err != nil {
		t.Fatal(err)
	}
	watchFunction := watchFunctionRE.FindSubmatch(reference)
	if watchFunction == nil {
		t.Fatal("api.md has no function named watch")
	}

	c := harness.Start(t, harness.Options{LBArgs: []string{"--hold-timeout", "3s"}})
	c.Put("hosts/a", "1")
	b := openBrowser(t, "data:text/html,<h1>watch</h1>")
	b.do(chromedp.Navigate("http://" + c.Frontend + "/kv/hosts/a")) // for the origin
	streams := recordStreams(b)
	b.waitFor(string(watchFunction[1]) + `
		window.states = [];
		watch("hosts/", keys => {
			const state = document.body.textContent = [...keys].map(([k, v]) => k.slice(6) + "=" + v).sort().join(" ");
			if (state !== states.at(-1)) states.push(state);
		}) === undefined`)

	var want []string
	see := func(state string) {
		t.Helper()
		want = append(want, state)
		b.waitFor(`states.at(-1) === ` + strconv.Quote(state))
	}
	write := func(ops string) {
		t.Helper()
		harness.Until(t, "a write to the leader", func() bool {
			resp, err := c.Try(http.MethodPost, "http://"+c.Leader().HTTP+"/kv/txn", `{"then":[`+ops+`]}`)
			return err == nil && resp.Status == http.StatusOK
		})
	}
	see("a=1")

	leader := c.Leader()
	leader.Backup()
	backup := filepath.Join(filepath.Dir(leader.Dir), "backup")
	leader.Kill()
	write(`{"put":"hosts/a","value":"2"},{"put":"hosts/b","value":"2"}`)
	see("a=2 b=2")
	leader.Start()
	c.WaitReady()

	// The browser resumes by itself, and must learn of a deletion that it has missed.
	c.LB.Stop()
	write(`{"delete":"hosts/b"},{"put":"hosts/c","value":"3"}`)
	c.LB.Start()
	see("a=2 c=3")

	// After an error response, only the function's own code tries again.
	refused := streams.refused.Load()
	wipe(t, c)
	harness.Until(t, "the watch to be refused", func() bool { return streams.refused.Load() > refused })
	restore(t, c, backup)
	see("a=1")

	// This time, the browser's position is from before the restore, so it must be told to start over.
	write(`{"put":"hosts/d","value":"4"}`)
	see("a=1 d=4")
	c.LB.Stop()
	wipe(t, c)
	restore(t, c, backup)
	c.LB.Start()
	see("a=1")

	if got := evaluate[[]string](b, `states`); !slices.Equal(got, want) {
		t.Errorf("states shown = %q, want %q", got, want)
	}
}

func wipe(t *testing.T, c *harness.Cluster) {
	t.Helper()
	for _, p := range c.Nodes {
		p.Kill()
		if err := os.RemoveAll(p.Dir); err != nil {
			t.Fatal(err)
		}
	}
}

func restore(t *testing.T, c *harness.Cluster, backup string) {
	t.Helper()
	if out, err := c.Nodes[0].Command("restore", "--supersede", backup); err != nil {
		t.Fatalf("restore: %v: %s", err, out)
	}
	for _, p := range c.Nodes {
		p.Start()
	}
}
