package httpapi

import (
	"github.com/dengine/dengine/internal/http/httpserver"
)

type Class = class

const (
	ClassOther = classOther
	ClassRead  = classRead
	ClassWrite = classWrite

	JSONType   = jsonType
	BinaryType = binaryType
)

var AppendValueJSON = appendValueJSON

// Server returns the server of the API's port.
func (a *API) Server() *httpserver.Server { return a.server }

// Waits returns the number of reads that wait for a change.
func (a *API) Waits() int64 { return a.waits.Used() }

// ResponseCounts returns the number of responses by class and by status / 100.
func (a *API) ResponseCounts() (out [classWrite + 1][6]uint64) {
	for of := range a.responseCounts {
		for i := range a.responseCounts[of].requests {
			out[of][i] = a.responseCounts[of].requests[i].Load()
		}
	}
	return out
}

// Cursor returns the cursor for a scan without a prefix that continues at next, in the state of index.
func Cursor(index uint64, next string) string {
	c := cursor{index: index, next: []byte(next)}
	return string(c.append(nil))
}
