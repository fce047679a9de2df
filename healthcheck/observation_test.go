package healthcheck

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"
	"testing"
)

func TestStatusOfFailedCheck(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		err  error
		want Status
		hard bool // one such check marks the backend down
	}{
		{NoRoleError("503"), NoRole, false},
		{syscall.ECONNREFUSED, Refused, true},
		{syscall.ECONNRESET, Failed, true},
		{io.EOF, Failed, true},
		{errNotRunning, Failed, true},
		{context.DeadlineExceeded, TimedOut, false},
		{os.ErrDeadlineExceeded, TimedOut, false},
		{syscall.EHOSTUNREACH, TimedOut, false},
		{errors.Join(errIncomplete, context.DeadlineExceeded), TimedOut, false},
		{errors.Join(errIncomplete, syscall.ECONNRESET), Failed, false},
		{ErrNotNode, WrongKind, false},
		{ErrUnexpectedNode, WrongKind, false},
		{ErrInvalidReport, Failed, false},
	} {
		err := fmt.Errorf("check: %w", tt.err)
		if got := Failure(err).Status; got != tt.want {
			t.Errorf("%v: Status = %d, want %d", tt.err, got, tt.want)
		}
		if got := isHardFailure(err); got != tt.hard {
			t.Errorf("%v: isHardFailure = %t, want %t", tt.err, got, tt.hard)
		}
	}
}
