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
