package httpapi_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// startLongPoll sends a GET request in the background and returns once the node has suspended it.
func startLongPoll(c *clustertest.Client, path string, headers ...string) <-chan harness.Response {
	c.T.Helper()
	before := c.API.LongPolls()
	done := make(chan harness.Response, 1)
	go func() {
		resp, err := harness.Do(c.HTTP, "GET", "http://"+c.Addr()+path, "", headers...)
		if err != nil {
			resp.Body = err.Error()
		}
		done <- resp
	}()

	// An earlier poll is not counted between two of its waits, so before may be too low.
	harness.Until(c.T, "the long poll to start", func() bool { return c.API.LongPolls() > before })
	return done
}

func waitForLongPolls(c *clustertest.Client, want int64) {
	c.T.Helper()
	harness.Eventually(c.T, "the expected number of long polls", func() error {
		if got := c.API.LongPolls(); got != want {
			return fmt.Errorf("open long polls = %d, want %d", got, want)
		}
		return nil
	})
}

// ifNoneMatch returns an If-None-Match header line with the current ETag for path.
func ifNoneMatch(c *clustertest.Client, path string) string {
	return "If-None-Match: " + c.Do("GET", path, "").Header.Get("Etag")
}

// A long poll must keep waiting through unrelated writes and return on the first relevant one.
func TestLongPollIgnoresUnrelatedWrites(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)

	for name, tt := range map[string]struct {
		path          string
		method, key   string
		status        int
		want          string
		waitForCreate bool
	}{
		"new value":       {"/kv/p/a?wait=25s", "PUT", "p/a", 200, `"new"`, false},
		"key is deleted":  {"/kv/p/a?wait=1h", "DELETE", "p/a", 404, "key_not_found", false},
		"key is created":  {"/kv/p/c?wait=25s&raw", "PUT", "p/c", 200, "new", true},
		"list grows":      {"/kv?prefix=p/&wait=25s", "PUT", "p/d", 200, `"p/d"`, false},
		"beyond the page": {"/kv?prefix=p/&limit=1&wait=25s", "DELETE", "p/b", 200, `"p/a"`, false},
	} {
		c.Write("p/b", "old")
		c.Write("p/a", "old")
		var headers []string
		if !tt.waitForCreate {
			headers = []string{ifNoneMatch(c, tt.path[:strings.Index(tt.path, "wait=")])}
		}
		first := startLongPoll(c, tt.path, headers...)
		second := startLongPoll(c, tt.path, headers...)

		c.Write("p", "other")
		c.Do("POST", "/kv/txn", `{"then":[{"touch":"p/a","ttl":"1h"}]}`)
		c.Do("POST", "/kv/txn", `{"then":[{"delete_prefix":"p/"},{"add":"p","by":1}]}`) // fails because p is not a number
		c.Do(tt.method, "/kv/"+tt.key, "new")

		for _, resp := range []harness.Response{<-first, <-second} {
			wantStatus(t, name, resp, tt.status)
			wantBodyContains(t, name, resp, tt.want)
		}
	}
}

// Polls for the same list share a response, so it must outlive the request that built it.
func TestSharedListIsNotOverwrittenByLaterRequests(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	c.Write("a", strings.Repeat("a", 20_000))
	c.Write("z", strings.Repeat("z", 20_000))
	sharedBody, release := c.API.ShareList(engine.Range{Limit: 1})
	defer release()

	for range 10 { // a pool may drop what it is given
		want := c.Do("GET", "/kv?wait=25s&limit=1", "").Body
		wantStatus(t, "list of the same size", c.Do("GET", "/kv?limit=1&reverse", ""), 200)
		if got := strings.TrimSpace(sharedBody()); got != want {
			t.Fatalf("shared response = %.50s, want %.50s", got, want)
		}
	}
}

func TestLongPollEndsOnTimeoutOrDisconnectOrShutdown(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	c.Write("a", "v")

	for _, tt := range []struct {
		path, header string
		status       int
	}{
		{"/kv/a?wait=10ms", ifNoneMatch(c, "/kv/a"), 304},
		{"/kv?wait=10ms", ifNoneMatch(c, "/kv"), 304},
		{"/kv?limit=1", ifNoneMatch(c, "/kv"), 304},
		{"/kv?wait=25s", "X: y", 200},
		{"/kv/none?wait=25s", "Dengine-Waited: 24990", 404},
		{"/kv/a?wait=0s", "X: y", 400},
		{"/kv/a?wait=5", "X: y", 400},
		{"/kv?wait=1s&consistency=eventual", "X: y", 400},
	} {
		wantStatus(t, "GET "+tt.path+" with "+tt.header, c.Do("GET", tt.path, "", tt.header), tt.status)
	}
	wantStatus(t, "long poll with a body", c.Do("GET", "/kv/a?wait=1s", "body"), 400)

	// Disconnecting cancels the long poll.
	conn := clustertest.Dial(t, c.Addr())
	fmt.Fprint(conn, "GET /kv/none?wait=25s HTTP/1.1\r\nHost: x\r\n\r\n")
	waitForLongPolls(c, 1)
	conn.Close()
	waitForLongPolls(c, 0)

	stopped := startLongPoll(c, "/kv/none?wait=25s")
	c.Node.Group.Drain()
	wantStatus(t, "long poll on a draining node", <-stopped, 503)
}

// A long poll must not reveal anything about keys outside the token's prefix, and must return when
// the token is revoked.
func TestLongPollRespectsTokenPermissions(t *testing.T) {
	t.Parallel()
	file, secrets := clustertest.TokensFile(t, "shop read:shop/", "all write:")
	c := clustertest.StartSingleWithClient(t, func(c *engine.Config) { c.Tokens = file })
	shop := "Authorization: Bearer " + secrets[0]
	all := "Authorization: Bearer " + secrets[1]
	c.Do("PUT", "/kv/shop/a", "v", all)
	tag := c.Do("GET", "/kv?prefix=shop/", "", shop).Header.Get("Etag")
	waiting := startLongPoll(c, "/kv?prefix=shop/&wait=25s", shop, "If-None-Match: "+tag)

	c.Do("PUT", "/kv/shop", "v", all)
	c.Do("PUT", "/kv/shop0", "v", all)
	c.Do("DELETE", "/kv/shop0", "", all)
	if got := c.Do("GET", "/kv?prefix=shop/", "", shop).Header.Get("Etag"); got != tag {
		t.Errorf("writes to unrelated keys changed the scan's ETag to %s, want %s", got, tag)
	}
	wantStatus(t, "long poll outside the token's prefix", c.Do("GET", "/kv?prefix=sho&wait=25s", "", shop), 403)

	if err := os.WriteFile(file, []byte("- - read:public/\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := c.Node.Security().Tokens.Reload(); err != nil {
		t.Fatal(err)
	}
	revoked := time.Now()
	wantStatus(t, "long poll with a revoked token", <-waiting, 401)
	if elapsed := time.Since(revoked); elapsed > 20*time.Second {
		t.Errorf("long poll took %v to return after its token was revoked, want at most 20s", elapsed)
	}
}

// Keys must expire even if the cluster is otherwise idle.
func TestKeyExpiresAfterTTL(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)

	for _, target := range []string{
		"PUT /kv/a?ttl=999ms",
		"PUT /kv/a?ttl=8761h",
		"PUT /kv/a?ttl=10",
		"DELETE /kv/a?ttl=1s",
		"PUT /kv/a?wait=1s",
	} {
		method, path, _ := strings.Cut(target, " ")
		wantStatus(t, target, c.Do(method, path, "v"), 400)
	}
	wantStatus(t, "touching a missing key", c.Do("POST", "/kv/txn", `{"then":[{"touch":"a","ttl":"1s"}]}`), 412)

	c.Do("POST", "/kv", `{"key":"long","value":"","ttl":"1h"}`)
	ttl, _ := time.ParseDuration(c.Do("GET", "/kv/long", "").Header.Get("Dengine-TTL"))
	if ttl < time.Hour-harness.WaitTimeout || ttl > time.Hour {
		t.Errorf("Dengine-TTL header of a key just written = %v, want about 1h", ttl)
	}
	wantBodyContains(t, "GET /kv", c.Do("GET", "/kv", ""), `"ttl":"3`)

	sent := time.Now()
	put := c.Do("PUT", "/kv/a?ttl=1s", "v")
	resp := c.Do("GET", "/kv/a?wait=25s", "", "If-None-Match: "+put.Header.Get("Etag"))
	wantStatus(t, "long poll on an expiring key", resp, 404)
	if elapsed := time.Since(sent); elapsed < time.Second {
		t.Errorf("key expired after %v, want at least 1s", elapsed)
	}
}

// The first polls wait in their handlers and the rest are suspended, which must make no difference.
func TestBlockedAndSuspendedLongPollsBehaveAlike(t *testing.T) {
	t.Parallel()
	file, secrets := clustertest.TokensFile(t, "shop read:")
	c := clustertest.StartSingleWithClient(t, func(c *engine.Config) { c.Tokens = file })
	limits := c.API.Limits()
	limits.Conns = 16 // lets two requests block
	c.API.Server().SetLimits(limits)

	check := func(desc, key string, event func(), status int) {
		var polls []<-chan harness.Response
		for range 5 {
			polls = append(polls, startLongPoll(c, "/kv/"+key+"?wait=25s", "Authorization: Bearer "+secrets[0]))
		}
		event()
		for _, poll := range polls {
			wantStatus(t, desc, <-poll, status)
		}
	}

	check("after a write", "a", func() { c.Write("a", "v") }, 200)
	check("after revoking the token", "b", func() {
		if err := os.WriteFile(file, []byte("- - read:public/\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := c.Node.Security().Tokens.Reload(); err != nil {
			t.Fatal(err)
		}
	}, 401)
}

// With many polls open, they share confirmations. These must be as strict as a poll's own.
func TestSharedConfirmationsReportFailures(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t, func(cfg *engine.Config) { cfg.ReadTimeout = 2 * time.Second })
	var polls []<-chan harness.Response
	for range 40 {
		polls = append(polls, startLongPoll(c, "/kv/a?wait=25s"))
	}

	wantError(t, "future index", c.Do("GET", "/kv/b?wait=1ms", "", "Dengine-Min-Index: 1000000"), 503, "behind")
	wantStatus(t, "timeout", c.Do("GET", "/kv/b?wait=1ms", ""), 404)

	c.Node.Group.Drain()
	for _, poll := range polls {
		wantStatus(t, "long poll on a draining node", <-poll, 503)
	}
}
