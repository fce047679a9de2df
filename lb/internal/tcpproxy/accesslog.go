package tcpproxy

import (
	"net/netip"
	"time"

	"go.uber.org/zap"
)

// An AccessLog receives one line for each connection.
type AccessLog interface {
	WriteFields(fields ...zap.Field)
}

// A connRecord describes a client's connection after it has closed.
type connRecord struct {
	Client         netip.Addr
	ClientPort     int
	ToReplica      bool   // it arrived on the replicas' port
	Backend        string // empty if it never got one
	Received, Sent int64  // bytes from and to the client
	Took           time.Duration
	Held           time.Duration // the part of Took that it spent without a backend
	Reason         string        // why it was closed
}

// writeTo logs c. Its fields are named like those of a request.
func (c connRecord) writeTo(log AccessLog) {
	port := "primary"
	if c.ToReplica {
		port = "replicas"
	}
	log.WriteFields(
		zap.Stringer("client", c.Client), zap.Int("client_port", c.ClientPort),
		zap.String("port", port), zap.String("backend", c.Backend),
		zap.Int64("bytes", c.Sent), zap.Int64("bytes_received", c.Received),
		zap.Duration("duration", c.Took), zap.Duration("held", c.Held), zap.String("reason", c.Reason))
}
