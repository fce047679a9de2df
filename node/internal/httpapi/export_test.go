package httpapi

import (
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/node/internal/engine"
)

type Class = class

const (
	ClassOther = classOther
	ClassRead  = classRead
	ClassWrite = classWrite

	JSONType   = jsonType
	BinaryType = binaryType

	MaxTxnElements = maxTxnElements
)

var AppendValueJSON = appendValueJSON

// Server returns the API's HTTP server.
func (a *API) Server() *httpserver.Server { return a.server }

// LongPolls returns the number of suspended long polls.
func (a *API) LongPolls() int64 { return a.longPolls.Used() }

// SetWatchTimes replaces the interval between heartbeats and the least lifetime of a watch. No watch may be open.
func (a *API) SetWatchTimes(heartbeat, minLifetime time.Duration) {
	a.feeds.mu.Lock()
	defer a.feeds.mu.Unlock()
	a.feeds.heartbeat, a.feeds.minLifetime = heartbeat, minLifetime
}

// WatchMemory returns the bytes that are reserved for the rounds of watches.
func (a *API) WatchMemory() int64 { return a.feeds.memory.Used() }

// ShareList stands in for a long poll that is slow to send the JSON list of r.
func (a *API) ShareList(r engine.Range) (body func() string, release func()) {
	l, release := a.lists.acquire(r, false)
	return func() string {
		l.mu.Lock()
		defer l.mu.Unlock()
		return string(l.resp.Body)
	}, release
}

// ResponseCounts returns the response counters, indexed by class and the first digit of the status.
func (a *API) ResponseCounts() (out [classWrite + 1][6]uint64) {
	for c := range a.responseCounts {
		for i := range a.responseCounts[c].requests {
			out[c][i] = a.responseCounts[c].requests[i].Load()
		}
	}
	return out
}

// Cursor returns a cursor that resumes an unprefixed scan at key next and requires the given log
// index.
func Cursor(index uint64, next string) string {
	c := cursor{index: index, rest: engine.Range{Start: []byte(next)}}
	return string(c.append(nil))
}
