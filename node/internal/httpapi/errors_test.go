package httpapi_test

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// Each network-related read failure has a distinct error code, and the message includes the
// underlying error.
func TestFailedReadReportsCause(t *testing.T) {
	t.Parallel()
	a := clustertest.StartSingle(t).API

	for code, cause := range map[string]error{
		"leader_unreachable": consensus.ErrLeaderUnreachable,
		"no_leader":          consensus.ErrNoLeader,
		"too_stale":          engine.ErrTooStale,
	} {
		resp := a.Fail(fmt.Errorf("%w: the details", cause), false)
		got := harness.Response{Status: resp.Status, Body: string(resp.Body)}
		wantError(t, cause.Error(), got, http.StatusServiceUnavailable, code)
		wantBodyContains(t, cause.Error(), got, "the details")
	}
}

// A response to HEAD has no body, so the header is the only place for its error code.
func TestErrorCodeIsRepeatedInHeader(t *testing.T) {
	t.Parallel()
	c := clustertest.NewClient(t, clustertest.StartSingle(t))

	wantHeader(t, "success", c.Do("PUT", "/kv/a", "1"), "Dengine-Error", "")
	wantHeader(t, "missing key", c.Do("HEAD", "/kv/b", ""), "Dengine-Error", "key_not_found")
	wantHeader(t, "invalid request", c.Do("HEAD", "/kv/a?nonsense", ""), "Dengine-Error", "bad_request")
	failedCheck := c.Do("POST", "/kv/txn", `{"if":[{"key":"b","exists":true}],"then":[{"delete":"a"}]}`, "Content-Type: application/json")
	wantHeader(t, "failed check", failedCheck, "Dengine-Error", "precondition_failed")

	c.Node.Group.Drain()
	wantHeader(t, "draining node", c.Do("HEAD", "/kv/a", "", "Dengine-Min-Index: 1000"), "Dengine-Error", "shutting_down")
}
