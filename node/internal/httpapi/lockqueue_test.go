package httpapi_test

import (
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

func TestQueuedPollWaitsUntilKeyIsAbsent(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	c.Write("lock", "first")
	ticket := ifNoneMatch(c, "/kv/lock")
	waiting := startLongPoll(c, "/kv/lock?wait=25s&queue=0s", ticket)

	wantStatus(t, "timeout under the first holder", c.Do("GET", "/kv/lock?wait=1ms&queue=0s", "", ticket), 304)
	c.Write("lock", "second")
	wantBody(t, "timeout under another holder", c.Do("GET", "/kv/lock?raw&wait=50ms&queue=0s", "", ticket), "second")

	c.Do("DELETE", "/kv/lock", "")
	wantError(t, "poll after the release", <-waiting, 404, "key_not_found")
}

func TestReadReportsQueueDuringHandOver(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	isQueued := func() bool {
		return strings.Contains(c.Do("POST", "/kv/get", `{"keys":["lock"]}`).Body, `"found":false,"queued":true`)
	}

	harness.Until(t, "a read to report the queue", func() bool {
		c.Do("GET", "/kv/lock?wait=25s&queue=1s", "", `If-None-Match: "1"`)
		return isQueued()
	})
	harness.Until(t, "the unused claim to expire", func() bool { return !isQueued() })
}

func TestInvalidQueuedPollsAreRejected(t *testing.T) {
	t.Parallel()
	file, secrets := clustertest.TokensFile(t, "app read: write:ok/")
	c := clustertest.StartSingleWithClient(t, func(c *engine.Config) { c.Tokens = file })

	for name, tt := range map[string]struct {
		path, ticket string
		status       int
		want         string
	}{
		"no wait":        {"/kv/ok/a?queue=0s", `"1"`, 400, "wait"},
		"no claim":       {"/kv/ok/a?wait=1s&queue", `"1"`, 400, "such as 20ms"},
		"negative claim": {"/kv/ok/a?wait=1s&queue=-1s", `"1"`, 400, "such as 20ms"},
		"no ticket":      {"/kv/ok/a?wait=1s&queue=0s", `*`, 400, "If-None-Match"},
		"two tickets":    {"/kv/ok/a?wait=1s&queue=0s", `"1", "2"`, 400, "If-None-Match"},
		"read-only key":  {"/kv/a?wait=1s&queue=0s", `"1"`, 403, "write"},
	} {
		resp := c.Do("GET", tt.path, "", "If-None-Match: "+tt.ticket, "Authorization: Bearer "+secrets[0])
		wantStatus(t, name, resp, tt.status)
		wantBodyContains(t, name, resp, tt.want)
	}
}
