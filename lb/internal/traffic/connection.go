package traffic

import (
	"net/netip"
	"time"

	"go.uber.org/zap"
)

// A Connection describes a client's connection in TCP mode, after it has closed.
type Connection struct {
	Client         netip.Addr
	ToReplica      bool   // it arrived on the replicas' port
	Backend        string // empty if it never got one
	Received, Sent int64  // bytes from and to the client
	Took           time.Duration
	Held           time.Duration // the part of Took that it spent without a backend
	Reason         string        // why it was closed
}

// WriteConnection logs c, unless the log is disabled. Its fields are named like those of a request.
func (a *AccessLog) WriteConnection(c Connection) {
	if a.file.Load() == nil {
		return
	}

	port := "primary"
	if c.ToReplica {
		port = "replicas"
	}
	a.log.Info("",
		zap.Stringer("client", c.Client), zap.String("port", port), zap.String("backend", c.Backend),
		zap.Int64("bytes", c.Sent), zap.Int64("bytes_received", c.Received),
		zap.Duration("duration", c.Took), zap.Duration("held", c.Held), zap.String("reason", c.Reason))
}
