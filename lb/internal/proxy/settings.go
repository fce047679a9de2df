package proxy

import (
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/lb/internal/retry"
)

// Settings configures how requests are handled. A request keeps the Settings it started with. See
// lb.Config for the user-configurable fields.
type Settings struct {
	Limits    httpserver.Limits
	ReadPaths retry.ReadPaths

	// MuxThreshold is the number of in-flight requests to a node at which the balancer starts using
	// that node's muxes. A lone request is faster on a dedicated connection. If zero, muxes are
	// disabled.
	MuxThreshold int

	// MaxBufferedBody is the size in bytes of the largest request body that is buffered for
	// retries. A body is streamed instead if it is larger, or if buffering it would exceed
	// Limits.MemoryBytes.
	MaxBufferedBody int

	HoldTimeout     time.Duration
	MaxHeldRequests int // limit on requests waiting for a backend
	MaxHeldBytes    int // limit on the total size of held requests

	ConnectTimeout time.Duration
	BackendTimeout time.Duration

	// ReadAttemptTimeout is how long a node can go without answering anything, even a probe, before
	// its pending reads fail over. A node that is merely slow on some requests keeps its reads. The
	// timeout is extended for nodes that have recently been slow.
	ReadAttemptTimeout time.Duration

	// StrandedTimeout is how long an app request, a stream or a tunnel waits before it gives up on a
	// backend that has stopped answering its checks, provided that another backend has taken over.
	StrandedTimeout time.Duration

	// MuxReadTimeout is how long a read waits on a mux that is not delivering any responses. The
	// read is then retried on a dedicated connection, in case only the mux's connection was lost.
	MuxReadTimeout time.Duration

	// WatchLifetime is for how long a watch with the wait parameter is resumed. Its client reconnects by
	// itself if it is still reading, and would otherwise hold its connections for good.
	WatchLifetime time.Duration

	DrainTimeout time.Duration

	// BackendConnsLimit describes the limit on connections per backend for an error message, and says how to raise it.
	BackendConnsLimit string

	BackendIdleConns   int           // maximum idle connections per backend
	BackendIdleTimeout time.Duration // how long an idle connection is kept open

	// SafeIdleTime is how long a write may reuse an idle connection if the backend announces no timeout. It
	// lies between the pause of a client that writes once a second and the shortest default timeout that we
	// know of, which is gunicorn's 2 s.
	SafeIdleTime time.Duration
}
