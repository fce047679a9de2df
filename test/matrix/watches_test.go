package matrix

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	dengine "github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// Each watcher keeps a copy of the prefix "watched/", which one client changes all the time. A copy must never
// mix two states, go back, or be older than it claims. Like other streams, it must show the news after every
// fault, but unlike them, it must not end.

// watchedWrite increments two counters and replaces a third key, so that a page with limit=1 never holds all of it.
const watchedWrite = `{"then":[` + increment + `,{"add":"watched/a","by":1},{"add":"watched/z","by":1},` +
	`{"delete_prefix":"watched/step/"},{"put":"watched/step/{n}","value":"x"}]}`

func writeWatched(c *client) error {
	if err := txn(req("POST /kv/txn").with(watchedWrite))(c); err != nil {
		return err
	}
	c.acks.add()
	return nil
}

// An ackLog records when writes were acknowledged. It is safe for concurrent use.
type ackLog struct {
	mu    sync.Mutex
	times []time.Time
}

func (l *ackLog) add() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.times = append(l.times, time.Now())
}

func (l *ackLog) countBefore(t time.Time) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	n, _ := slices.BinarySearchFunc(l.times, t, time.Time.Compare)
	return n
}

// A replica is the state of a watcher.
type replica struct {
	writes int // in the last state that it has shown

	mirror *dengine.Mirror

	events *bufio.Reader // of a plain watch; nil if it is not open
	sent   time.Time
	values map[string]string
}

// spreadWatches opens each watch while its own node is the leader, because that is where the balancer sends
// the first watches. Otherwise a follower's fault would affect none.
func (tr *trial) spreadWatches() {
	for _, p := range tr.Nodes {
		harness.Eventually(tr.t, "a transfer to "+p.Name, func() error {
			if leader := tr.Leader(); leader != p {
				return errors.Join(errors.New(leader.Name+" is the leader"), leader.Transfer(p.Name))
			}
			return tr.ring() // after which the balancer knows the leader
		})

		var wg sync.WaitGroup
		for _, c := range tr.clients {
			if c.row.is(watches) && c.stream.home == p.Name {
				wg.Go(func() { c.step(); c.step() }) // a Mirror starts with a poll
			}
		}
		wg.Wait()
	}
}

// plainWatch returns a step that waits for the next event, as "curl -N" does. It only sends another request
// after a failure.
func plainWatch(line string) step {
	return func(c *client) error {
		r := &c.replica
		if r.events == nil {
			r.sent, r.values = time.Now(), map[string]string{}
			if err := c.openStream(req(line, eventStream.headers...).wants(http.StatusOK)); err != nil {
				c.closeStream()
				time.Sleep(pollInterval) // these clients don't pause otherwise
				return err
			}
			r.events = bufio.NewReader(c.stream.body)
		}

		_ = c.socket.SetDeadline(time.Now().Add(harness.WaitTimeout)) // if it is closed, so is the stream
		e, err := harness.ReadEvent(r.events)
		switch {
		case errors.Is(err, harness.ErrBadEvent):
			return err
		case err != nil:
			c.closeStream()
			r.events = nil
			return &failure{symptom: symptomOf(err, cutOff), detail: "the watch ended with " + err.Error()}
		}

		e.ApplyTo(r.values)
		if e.More {
			return nil
		}
		return c.showCopy(r.values, r.sent.Add(time.Duration(e.ConfirmedMS)*time.Millisecond))
	}
}

// checkMirror verifies a Mirror's state, and then waits briefly for a change. A heartbeat signals none.
func checkMirror(c *client) error {
	if c.replica.mirror == nil {
		if err := c.openMirror(); err != nil {
			return err
		}
	}

	snapshot := c.replica.mirror.Snapshot()
	values := map[string]string{}
	for key, it := range snapshot.Items {
		values[key] = it.Value
	}
	err := c.showCopy(values, snapshot.Confirmed)

	closedWithin(snapshot.Changed, pollInterval)
	return errors.Join(err, c.replica.mirror.Err())
}

func (c *client) openMirror() error {
	config := dengine.Config{URLs: []string{"http://" + c.addr}, Token: c.token}
	if c.tls != nil {
		config.URLs, config.Transport = []string{"https://" + c.addr}, &http.Transport{TLSClientConfig: c.tls}
	}
	kv, err := dengine.New(config)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(context.Background(), harness.WaitTimeout)
	defer cancel()
	c.replica.mirror, err = kv.Mirror(ctx, "watched/")
	c.inFlight.Store(err == nil)
	return err
}

func (c *client) closeMirror() {
	if c.replica.mirror != nil {
		c.replica.mirror.Close()
	}
}

// showCopy verifies a copy that claims to hold every write that was acknowledged before the given time.
func (c *client) showCopy(values map[string]string, confirmed time.Time) error {
	writes, _ := strconv.Atoi(values["watched/a"]) // missing before the first write
	edition, err := strconv.ParseInt(values["watched/news"], 10, 64)
	wantKeys := 1 + 3*min(writes, 1)
	if err != nil || values["watched/z"] != values["watched/a"] || len(values) != wantKeys {
		return fmt.Errorf("the copy %v is no state that ever existed", values)
	}

	shownWrites, shownEdition := c.replica.writes, c.edition.Swap(edition)
	c.replica.writes = writes
	acked := c.acks.countBefore(confirmed)
	switch {
	case writes < shownWrites || edition < shownEdition:
		return fmt.Errorf("the copy went back from write %d and edition %d to %d and %d", shownWrites, shownEdition, writes, edition)
	case confirmed.After(time.Now()):
		return fmt.Errorf("the copy claims to be current as of %s, which is in the future", confirmed.Format(timeFormat))
	case writes < acked:
		return fmt.Errorf("the copy claims to be current as of %s, but has %d of the %d writes that were acknowledged by then",
			confirmed.Format(timeFormat), writes, acked)
	}
	return nil
}
