package workload

import (
	"bufio"
	"context"
	"maps"
	"net/http"
	"net/url"
	"time"

	dengine "github.com/dengine/dengine/client"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/test/chaos/history"
	"github.com/dengine/dengine/test/harness"
)

// watcherInterval is the pause between a watcher's attempts, and between looks at a Mirror that doesn't change.
const watcherInterval = 200 * time.Millisecond

// A watcher follows a wheel of the mirrors workload at one target, and records every state that it sees.
type watcher struct {
	*Load
	id         int
	name, url  string
	wheel      string
	isBalancer bool

	// A plain watch resumes from these.
	position string
	values   map[string]string
}

// startWatchers follows a wheel at each target with a plain watch and with a Mirror, until the load stops.
func (w mirrors) startWatchers(targets []Target) {
	ctx, cancel := context.WithCancel(context.Background())
	w.wg.Go(func() { <-w.done; cancel() })

	for i, t := range targets {
		for kind, follow := range map[string]func(*watcher, context.Context){"watch": (*watcher).stream, "Mirror": (*watcher).mirror} {
			wt := &watcher{
				Load: w.Load, id: w.newID(), name: t.Name + " (" + kind + ")", url: "http://" + t.Addr,
				wheel: w.group(i % wheels), isBalancer: i == 0, values: map[string]string{},
			}
			w.wg.Go(func() { w.pace(0, watcherInterval, func() { follow(wt, ctx) }) })
		}
	}
}

// stream reads one response until it ends, as "curl -N" does. The pages are small, so that faults can occur
// between them. A failed request is not recorded, just as a failed read is not.
func (w *watcher) stream(ctx context.Context) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, w.url+"/kv?limit=2&prefix="+url.QueryEscape(w.wheel), nil)
	if err != nil { // the URL is valid
		panic(err)
	}
	req.Header.Set("Accept", protocol.EventStreamType)
	req.Header.Set(protocol.HeaderLastEventID, w.position)

	sent := w.Now()
	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return
	}

	for events, last := bufio.NewReader(resp.Body), sent; ; last = w.Now() {
		e, err := harness.ReadEvent(events)
		if err != nil {
			if w.isBalancer && ctx.Err() == nil {
				w.recordCopy(history.Copy{Ended: err.Error(), Silence: w.Now() - last})
			}
			return
		}

		e.ApplyTo(w.values)
		w.position = e.ID
		if !e.More {
			w.recordCopy(history.Copy{Values: maps.Clone(w.values), Confirmed: sent + time.Duration(e.ConfirmedMS)*time.Millisecond})
		}
	}
}

// mirror reads a Mirror until it stops, which it may do on a node that has been removed.
func (w *watcher) mirror(ctx context.Context) {
	kv, err := dengine.New(dengine.Config{URLs: []string{w.url}})
	if err != nil { // the URL is valid
		panic(err)
	}
	m, err := kv.Mirror(ctx, w.wheel)
	if err != nil {
		return
	}
	defer m.Close()

	var last dengine.Snapshot
	for ctx.Err() == nil && m.Err() == nil {
		if s := m.Snapshot(); s.Changed != last.Changed || !s.Confirmed.Equal(last.Confirmed) {
			values := map[string]string{}
			for key, it := range s.Items {
				values[key] = it.Value
			}
			w.recordCopy(history.Copy{Values: values, Confirmed: s.Confirmed.Sub(w.start)})
			last = s
		}

		select {
		case <-last.Changed:
		case <-time.After(watcherInterval): // a heartbeat signals nothing
		}
	}
}

func (w *watcher) recordCopy(c history.Copy) {
	c.Watcher, c.Target, c.Prefix, c.Seen = w.id, w.name, w.wheel, w.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.copies = append(w.copies, c)
}
