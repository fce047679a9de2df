package proxy

import (
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/lb/internal/policy"
)

// Settings are the settings for requests. A request uses the same Settings from its start to its
// end. lb.Config documents those that users can change.
type Settings struct {
	Limits    httpserver.Limits
	ReadPaths policy.ReadPaths

	// MuxFrom is how many requests to a node must be in progress before they use its muxes. A single
	// request is faster on a connection of its own. 0: no mux is opened.
	MuxFrom int

	// BufferBody is the largest request body, in bytes, that is kept so that it can be sent again.
	// Longer ones are streamed, and so are those beyond Limits.MemoryBytes.
	BufferBody   int
	HoldTimeout  time.Duration
	HoldRequests int // how many requests may wait at the same time
	HoldBytes    int // how many bytes they may have in total

	ConnectTimeout time.Duration
	BackendTimeout time.Duration
	// ReadAttemptTimeout is how long a node may send no response at all, not even to a probe, before
	// waiting reads go to another node. Reads do not leave a node that is slow with some requests.
	// A node that has responded slowly of late gets more time.
	ReadAttemptTimeout time.Duration
	// StrandedTimeout is how long an app request waits before it gives up on a backend that has
	// stopped answering its checks, provided that another backend has taken over.
	StrandedTimeout time.Duration
	// MuxReadTimeout is how long a read waits on a mux that brings no response at all. Then it is
	// sent again over a connection of its own, because the network may have dropped only the mux.
	MuxReadTimeout time.Duration
	DrainTimeout   time.Duration

	BackendConns       int
	BackendIdleConns   int           // idle connections to a backend
	BackendIdleTimeout time.Duration // for an idle connection to a backend
}
