package main

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/test/harness"
)

const (
	clients   = 8
	thinkTime = 20 * time.Millisecond
)

// A load is a group of clients, each of which sends one write at a time and never retries.
type load struct {
	name   string
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu        sync.Mutex
	lastWrite [clients]time.Time // when each client last succeeded
	failed    int
	pause     time.Duration // longest time between two of a client's successes
}

// startLoad starts the clients and waits until each has succeeded.
func startLoad(t harness.T, b balancer) *load {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	l := &load{name: b.name, cancel: cancel}

	for i := range clients {
		l.wg.Go(func() {
			client := &http.Client{Timeout: harness.WaitTimeout, Transport: &http.Transport{}}
			defer client.CloseIdleConnections()
			for ctx.Err() == nil {
				resp, err := harness.Do(client, http.MethodPost, "http://"+b.addr+"/v3/kv/put", `{"key": "a2V5", "value": "dmFsdWU="}`)
				l.record(i, err == nil && resp.Status == http.StatusOK)
				time.Sleep(thinkTime)
			}
		})
	}

	l.waitForWritesAfter(t, time.Now())
	return l
}

func (l *load) record(client int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if !ok {
		l.failed++
		return
	}
	l.pause = max(l.pause, time.Since(l.lastWrite[client]))
	l.lastWrite[client] = time.Now()
}

// waitForWritesAfter waits until every client has succeeded after the given time.
func (l *load) waitForWritesAfter(t harness.T, since time.Time) {
	t.Helper()
	harness.Until(t, "writes through "+l.name, func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return slices.MinFunc(l.lastWrite[:], time.Time.Compare).After(since)
	})
}

// reset discards the results so far.
func (l *load) reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failed, l.pause = 0, 0
}

// stop stops the clients and returns the results since the last reset.
func (l *load) stop() (failed int, pause time.Duration) {
	l.cancel()
	l.wg.Wait()
	return l.failed, l.pause
}
