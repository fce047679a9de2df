package command

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/internal/program"
	"github.com/dengine/dengine/node/internal/kvjson"
	"github.com/urfave/cli/v2"
)

const (
	// minStaleness is the lowest --max-staleness. An ordinary election can take this long.
	minStaleness = time.Second

	// No system call waits for a pipe to become empty, so watch checks at growing intervals.
	minDrainCheck = time.Millisecond
	maxDrainCheck = 50 * time.Millisecond

	// syncRetryDelay is the pause after a failed attempt to confirm the copy.
	syncRetryDelay = 100 * time.Millisecond
)

// A liveCopy follows a prefix or a single key in the background. See client.Mirror.
type liveCopy interface {
	Snapshot() client.Snapshot
	Confirmed() time.Time
	Sync(context.Context) error
	Done() <-chan struct{}
	Err() error
	Close()
}

// A watch is one run of "kv watch".
type watch struct {
	key          string // or the prefix
	isPrefix     bool
	asJSON       bool
	maxStaleness time.Duration // zero means no limit
}

// runWatch prints each state of the key or prefix, or passes it to the --exec command. It returns nil
// when it is interrupted.
func runWatch(c *cli.Context, db *client.Client, out *program.Output, key string) error {
	w := watch{
		key: cmp.Or(key, c.String("prefix")), isPrefix: c.IsSet("prefix"),
		asJSON: c.Bool("json"), maxStaleness: c.Duration("max-staleness"),
	}
	if c.IsSet("max-staleness") && w.maxStaleness < minStaleness {
		return fmt.Errorf("--max-staleness is %v: want at least %v; omit it to wait through any outage", w.maxStaleness, minStaleness)
	}

	if !c.IsSet("exec") {
		printStates := func(ctx context.Context, live liveCopy) error { return w.print(ctx, live, out) }
		return unlessInterrupted(c.Context, w.run(c.Context, db, printStates))
	}

	h, err := newHandler(c, w.commandInput)
	if err != nil {
		return err
	}

	// The command has its own process group, so it would miss the hangup of a terminal.
	ctx, _, stop := program.TwoStageContext(c.Context)
	defer stop()
	return unlessInterrupted(ctx, w.run(ctx, db, h.follow))
}

// run calls consume with a copy, and a context that is done once the copy is of no more use.
func (w watch) run(ctx context.Context, db *client.Client, consume func(context.Context, liveCopy) error) error {
	live, err := w.open(ctx, db)
	if err != nil {
		return err
	}
	defer live.Close()

	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	wg.Go(func() { fail(w.supervise(ctx, live)) })

	err = consume(ctx, live)
	return cmp.Or(context.Cause(ctx), err)
}

func (w watch) open(ctx context.Context, db *client.Client) (live liveCopy, err error) {
	if w.maxStaleness > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, w.maxStaleness)
		defer cancel()
	}

	if w.isPrefix {
		live, err = db.Mirror(ctx, w.key)
	} else {
		live, err = followKey(ctx, db, w.key)
	}
	if err != nil && ctx.Err() != nil {
		return nil, fmt.Errorf("%w: no state was received within %v (--max-staleness)", client.ErrUnavailable, w.maxStaleness)
	}
	return live, err
}

// supervise returns when ctx is done, the copy stops, or it has not been confirmed for too long.
func (w watch) supervise(ctx context.Context, live liveCopy) error {
	for {
		var check <-chan time.Time
		if w.maxStaleness > 0 {
			// A copy that is not confirmed often enough by itself gets half of the time to ask.
			if time.Since(live.Confirmed()) >= w.maxStaleness/2 && !w.confirm(ctx, live) {
				return cmp.Or(live.Err(), fmt.Errorf("the state was last confirmed %v ago, and --max-staleness is %v; the cluster may be down",
					time.Since(live.Confirmed()).Round(100*time.Millisecond), w.maxStaleness))
			}
			check = time.After(max(w.maxStaleness/2-time.Since(live.Confirmed()), syncRetryDelay))
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-live.Done():
			return live.Err()
		case <-check:
		}
	}
}

// confirm asks the cluster for the current state, and reports whether the copy is recent enough.
func (w watch) confirm(ctx context.Context, live liveCopy) bool {
	ctx, cancel := context.WithDeadline(ctx, live.Confirmed().Add(w.maxStaleness))
	defer cancel()

	_ = live.Sync(ctx) // only the result matters, and the copy may also be confirmed in the background
	return time.Since(live.Confirmed()) < w.maxStaleness
}

// print writes the newest state to out whenever there is one and the previous one has been read.
func (w watch) print(ctx context.Context, live liveCopy, out *program.Output) error {
	for {
		state := live.Snapshot()

		// A write to a full pipe cannot be interrupted, and must not keep the program from exiting.
		written := make(chan error, 1)
		go func() {
			_, err := fmt.Fprintln(out, w.format(state.Items))
			written <- err
		}()
		select {
		case <-ctx.Done():
			return ctx.Err()
		case err := <-written:
			if err != nil {
				return err
			}
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-state.Changed:
		}
		for delay := minDrainCheck; hasUnreadOutput(out.File()); delay = min(2*delay, maxDrainCheck) {
			if !sleep(ctx, delay) {
				return ctx.Err()
			}
		}
	}
}

// format returns a state as it is printed, without the final line break.
func (w watch) format(items map[string]client.Item) string {
	switch {
	case !w.isPrefix && w.asJSON:
		return string(appendWatchedItem(nil, w.key, items))
	case !w.isPrefix:
		return quoteIfUnsafe(items[w.key].Value)
	}

	keys := slices.Sorted(maps.Keys(items))
	if !w.asJSON {
		var list strings.Builder
		for _, key := range keys {
			list.WriteString(listLine(items[key]))
		}
		return list.String()
	}

	b := []byte(`{"items":[`)
	for i, key := range keys {
		if i > 0 {
			b = append(b, ',')
		}
		b = appendWatchedItem(b, key, items)
	}
	return string(append(b, "]}"...))
}

// commandInput is like format, but for a command's stdin. That ends with the state, so it needs no
// separator, and a value needs no quotes.
func (w watch) commandInput(items map[string]client.Item) string {
	switch {
	case w.asJSON:
		return w.format(items) + "\n"
	case w.isPrefix:
		return w.format(items)
	}
	return items[w.key].Value
}

// appendWatchedItem appends a key like an item in the HTTP API's pages of changes.
func appendWatchedItem(b []byte, key string, items map[string]client.Item) []byte {
	b = kvjson.AppendField(append(b, '{'), "key", []byte(key))
	item, found := items[key]
	if !found {
		return append(b, `,"found":false}`...)
	}
	b = kvjson.AppendField(append(b, `,"found":true,`...), "value", []byte(item.Value))
	return fmt.Appendf(b, `,"etag":"\"%d\""}`, item.ETag)
}

// sleep blocks for d or until ctx is done. It returns false if ctx is done.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
