// Package hclogzap routes hashicorp/raft's hclog messages to a node's zap logger.
package hclogzap

import (
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"

	"github.com/dengine/dengine/internal/program/logs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// sink implements hclog.SinkAdapter.
type sink struct {
	log      *zap.Logger
	failures *zap.Logger // rate-limited logger for failed requests to other members
}

// New returns a logger for raft that writes to log. Failed requests to other members are logged at
// most once a minute, because the node logs its own summary of an outage.
func New(log *zap.Logger) hclog.Logger {
	log = log.Named("raft")
	// Turn off hclog's own output. Sinks receive every message regardless of the level.
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: io.Discard, Level: hclog.Off})
	l.RegisterSink(&sink{log: log, failures: logs.OncePerMinute(log)})
	return l
}

// Accept logs a message from raft. Messages that raft repeats while members are unreachable are
// demoted to debug level, because the node already logs that condition. All failed requests use the
// same message so that they are sampled together.
func (s *sink) Accept(name string, level hclog.Level, msg string, args ...any) {
	zapLevel := max(zapcore.Level(level-hclog.Info), zap.DebugLevel) // zap has no trace level
	switch msg {
	case "failed to heartbeat to", "failed to contact",
		"heartbeat timeout reached, starting election", "entering candidate state",
		"pre-vote campaign failed, waiting for election timeout", "Election timeout reached, restarting election":
		zapLevel = zap.DebugLevel
	case "appendEntries rejected, sending older logs": // routine whenever a follower catches up
		zapLevel = zap.InfoLevel
	case "failed to get previous log":
		if strings.Contains(fmt.Sprint(args...), raft.ErrLogNotFound.Error()) { // also routine during catch-up
			zapLevel = zap.InfoLevel
		}
	case "failed to decode incoming command", "failed to flush response":
		if isDisconnect(fmt.Sprint(args...)) {
			zapLevel = zap.DebugLevel
		}
	case "failed to make requestVote RPC", "failed to appendEntries to",
		"failed to pipeline appendEntries", "failed to start pipeline replication to":
		s.failures.Warn("request to another member failed", append(fields(args), zap.String("request", msg))...)
		return
	}

	s.log.Named(name).Log(zapLevel, msg, fields(args)...)
}

// isDisconnect reports whether a message's details say that a connection ended because the node at
// either end stopped. It matches text because raft's decoder does not wrap errors.
func isDisconnect(details string) bool {
	causes := []error{raft.ErrTransportShutdown, net.ErrClosed, syscall.ECONNRESET, syscall.EPIPE, io.EOF}
	return slices.ContainsFunc(causes, func(cause error) bool { return strings.Contains(details, cause.Error()) })
}

// fields converts hclog's alternating keys and values to zap fields.
func fields(args []any) []zap.Field {
	out := make([]zap.Field, 0, len(args)/2)
	for i := 0; i+1 < len(args); i += 2 {
		key := fmt.Sprint(args[i])
		value := args[i+1]
		if key == "node" { // we already use this key for the local node
			key = "raft_node"
		}

		if f, ok := value.(hclog.Format); ok {
			value = fmt.Sprintf(fmt.Sprint(f[0]), f[1:]...)
		}
		if err, ok := value.(error); ok {
			out = append(out, zap.NamedError(key, err))
			continue
		}
		out = append(out, zap.String(key, fmt.Sprint(value)))
	}
	return out
}
