package harness

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
)

// A Watch reads the server-sent events of a GET /kv, as a client without any retries would.
type Watch struct {
	Response *http.Response
	tb       testing.TB
	lines    *bufio.Reader
}

// An Event is a page or a heartbeat.
type Event struct {
	ID, Name string `json:"-"`

	Items []struct {
		Key, Value string
		Found      bool
	}
	Since       string
	More, Reset bool
	ConfirmedMS int64 `json:"confirmed_ms"`
}

// String describes a page in the form "reset a=1 -b more".
func (e Event) String() string {
	var words []string
	if e.Reset {
		words = append(words, "reset")
	}
	for _, it := range e.Items {
		if it.Found {
			words = append(words, it.Key+"="+it.Value)
		} else {
			words = append(words, "-"+it.Key)
		}
	}
	if e.More {
		words = append(words, "more")
	}
	return strings.Join(words, " ")
}

// ApplyTo updates a copy of the watched keys and their values.
func (e Event) ApplyTo(values map[string]string) {
	if e.Reset {
		clear(values)
	}
	for _, it := range e.Items {
		if it.Found {
			values[it.Key] = it.Value
		} else {
			delete(values, it.Key)
		}
	}
}

// OpenWatch requests a stream from url, and fails the test unless it gets one. Each header has the form
// "Name: value". Reads fail after WaitTimeout.
func OpenWatch(tb testing.TB, url string, headers ...string) *Watch {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), WaitTimeout)
	tb.Cleanup(cancel)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		tb.Fatal(err)
	}
	req.Header.Set("Accept", "text/event-stream")
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		req.Header.Set(name, value)
	}

	resp, err := new(http.Transport).RoundTrip(req) //nolint:bodyclose // cancel closes it
	if err != nil {
		tb.Fatal(err)
	}
	if resp.Header.Get("Content-Type") != "text/event-stream" {
		body, _ := io.ReadAll(resp.Body)
		tb.Fatalf("GET %s: %s %.300s, want a stream", url, resp.Status, body)
	}
	return &Watch{resp, tb, bufio.NewReader(resp.Body)}
}

// ErrBadEvent means that an event's data is not valid JSON.
var ErrBadEvent = errors.New("invalid event")

// Next is like ReadEvent, but fails the test if the event is invalid.
func (w *Watch) Next() (Event, error) {
	e, err := ReadEvent(w.lines)
	if errors.Is(err, ErrBadEvent) {
		w.tb.Fatal(err)
	}
	return e, err
}

// ReadEvent returns a watch's next event. The error is io.EOF only if the response ended cleanly between two events.
func ReadEvent(body *bufio.Reader) (e Event, err error) {
	for {
		line, err := body.ReadString('\n')
		if err == io.EOF && line+e.ID != "" {
			err = io.ErrUnexpectedEOF
		}
		if err != nil || line == "\n" {
			return e, err
		}

		switch field, value, _ := strings.Cut(line[:len(line)-1], ": "); field {
		case "id":
			e.ID = value
		case "event":
			e.Name = value
		case "data":
			if err := json.Unmarshal([]byte(value), &e); err != nil {
				return e, fmt.Errorf("%w %.300s: %w", ErrBadEvent, value, err)
			}
		}
	}
}

// Page returns the next page, skipping heartbeats.
func (w *Watch) Page() Event {
	w.tb.Helper()
	return w.await("a page", func(e Event) bool { return e.Name == "" })
}

// Change returns the next page that has items.
func (w *Watch) Change() Event {
	w.tb.Helper()
	return w.await("a change", func(e Event) bool { return len(e.Items) > 0 })
}

// Heartbeat returns the next heartbeat, skipping pages.
func (w *Watch) Heartbeat() Event {
	w.tb.Helper()
	return w.await("a heartbeat", func(e Event) bool { return e.Name == "heartbeat" })
}

func (w *Watch) await(what string, matches func(Event) bool) Event {
	w.tb.Helper()
	for {
		e, err := w.Next()
		if err != nil {
			w.tb.Fatalf("waiting for %s: %v", what, err)
		}
		if matches(e) {
			return e
		}
	}
}

// End reads the rest of the stream. It returns the events and the error from Next.
func (w *Watch) End() (rest []Event, err error) {
	for {
		e, err := w.Next()
		if err != nil {
			return rest, err
		}
		rest = append(rest, e)
	}
}
