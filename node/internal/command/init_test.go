package command

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/internal/admin"
)

func TestInitWaitsOnlyForWhatMayStillHappen(t *testing.T) {
	t.Parallel()
	missing := &admin.Error{Code: admin.CodeNodesMissing, Message: "waiting for n2"}
	for name, tt := range map[string]struct {
		err             error
		lasts, wantWait time.Duration
		wantStderr      string
	}{
		"DNS catches up":      {missing, 35 * time.Second, 35 * time.Second, "waiting for n2"},
		"a node is down":      {missing, time.Hour, admin.BootstrapWait, "waiting for n2"},
		"this node is down":   {errors.New("connection refused"), time.Hour, initPatience, ""},
		"this node starts up": {errors.New("connection refused"), time.Second, time.Second, ""},
		"a node has data":     {&admin.Error{Code: "cluster_exists"}, time.Hour, 0, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			var stderr strings.Builder
			err := retryInit(t.Context(), &stderr, func() error {
				if time.Since(start) < tt.lasts {
					return tt.err
				}
				return nil
			})

			if got, want := err == nil, tt.lasts == tt.wantWait; got != want {
				t.Errorf("%s: error = %v, want success: %t", name, err, want)
			}
			if got := time.Since(start); got != tt.wantWait {
				t.Errorf("%s: waited %v, want %v", name, got, tt.wantWait)
			}
			checkOutput(t, name, stderr.String(), tt.wantStderr)
		})
	}
}
