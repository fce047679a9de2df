package hclogzap_test

import (
	"errors"
	"io"
	"net"
	"syscall"
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/internal/hclogzap"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
)

func TestDisconnectIsNotLoggedAsError(t *testing.T) {
	t.Parallel()
	const decode, flush = "failed to decode incoming command", "failed to flush response"
	for _, test := range []struct {
		msg  string
		err  error
		want zapcore.Level
	}{
		{decode, &net.OpError{Op: "read", Err: syscall.ECONNRESET}, zap.DebugLevel},
		{decode, errors.New("msgpack decode error [pos 4096]: " + io.ErrUnexpectedEOF.Error()), zap.DebugLevel},
		{decode, raft.ErrTransportShutdown, zap.DebugLevel},
		{decode, net.ErrClosed, zap.DebugLevel},
		{flush, &net.OpError{Op: "write", Err: syscall.EPIPE}, zap.DebugLevel},
		{decode, errors.New("unknown rpc type 71"), zap.ErrorLevel},
	} {
		core, logs := observer.New(zap.DebugLevel)
		hclogzap.New(zap.New(core)).Error(test.msg, "error", test.err)

		if got := logs.All()[0].Level; got != test.want {
			t.Errorf("level of %q with error %q = %v, want %v", test.msg, test.err, got, test.want)
		}
	}
}
