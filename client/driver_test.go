package client_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net/url"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// A driver runs a text command against a Go or Python client and returns the result as text. Words
// in both are query-escaped, and durations are in seconds.
type driver func(command string) string

// A driverFactory starts a client that is shut down when the test finishes.
type driverFactory func(*testing.T, client.Config) driver

// pythonPath returns the path of the interpreter that python3 runs. A wrapper such as pyenv's starts
// dozens of processes each time, which takes seconds in a sandbox.
var pythonPath = sync.OnceValue(func() string {
	out, err := exec.Command("python3", "-c", "import sys; print(sys.executable)").Output()
	if err != nil {
		return "python3" // the test that starts it will report the error
	}
	return strings.TrimSpace(string(out))
})

func newPythonDriver(t *testing.T, cfg client.Config) driver {
	t.Helper()

	// -B keeps bytecode files out of the checkout, and -S hides everything but the standard library.
	cmd := exec.CommandContext(t.Context(), pythonPath(), "-B", "-S", "-W", "error", "testdata/driver.py",
		strings.Join(cfg.URLs, ","), cfg.Token, cfg.Certs, fmt.Sprint(cfg.Timeout.Seconds()), string(cfg.Consistency))
	cmd.Env = append(harness.CleanEnv(t.TempDir()), "PYTHONPATH=python")
	cmd.Stderr = t.Output()
	stdin, _ := cmd.StdinPipe()
	stdout, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })

	replies := bufio.NewReader(stdout)
	return func(command string) string {
		fmt.Fprintln(stdin, command)
		reply, err := replies.ReadString('\n')
		if err != nil {
			return "python exited"
		}
		return strings.TrimSuffix(reply, "\n")
	}
}

// goDriver runs commands against the Go client. testdata/driver.py is its Python counterpart.
type goDriver struct {
	t  *testing.T
	db *client.Client

	// State carried over from earlier commands.
	next       func() ([]client.Change, error, bool)
	nextHolder func() (client.Item, error, bool)
	lock       *client.Lock
	registered func() (*client.Registration, error)
	stopWatch  context.CancelFunc
	lastErr    error
}

func newGoDriver(t *testing.T, cfg client.Config) driver {
	t.Helper()
	d := &goDriver{t: t, db: clientFor(t, cfg)}
	return func(command string) string {
		var words [4]string
		for i, word := range strings.Fields(command) {
			words[i], _ = url.QueryUnescape(word)
		}

		reply, err := d.run(t.Context(), words[0], words[1], words[2], words[3])
		if err != nil {
			d.lastErr = err
			return describeError(err)
		}
		return reply
	}
}

// describeError returns a driver's result for a command that failed with err.
func describeError(err error) string {
	var rejection *client.Error
	switch {
	case errors.Is(err, client.ErrNotFound):
		return "absent"
	case errors.Is(err, client.ErrLockHeld):
		return "lock held"
	case errors.Is(err, client.ErrOutcomeUnknown):
		return "outcome unknown"
	case errors.Is(err, client.ErrConditionFailed):
		return "condition failed"
	case errors.Is(err, client.ErrUnavailable):
		return "unavailable"
	case errors.Is(err, client.ErrLockLost):
		return "lock lost"
	case errors.As(err, &rejection):
		return "rejected " + rejection.Code
	}
	return "error"
}

func (d *goDriver) run(ctx context.Context, verb, key, value, extra string) (string, error) {
	var err error
	switch verb {
	case "ping":
	case "get":
		it, err := d.db.Get(ctx, key)
		return escape(it.Value), err
	case "get-many":
		items, err := d.db.GetMany(ctx, key, value, extra)
		return formatChanges(sortedChanges(items)), err
	case "wait":
		it, err := d.db.Wait(ctx, key, uint64(parseInt(value)))
		return escape(it.Value), err
	case "wait-for":
		ctx, cancel := context.WithTimeout(ctx, parseSeconds(extra))
		defer cancel()
		return d.run(ctx, "wait", key, value, "")

	case "last-error":
		return d.lastErr.Error(), nil
	case "failed-checks":
		rejection, _ := errors.AsType[*client.Error](d.lastErr)
		var words []string
		for _, check := range rejection.Failed {
			words = append(words, fmt.Sprint(check.Key, "=", check.ETag))
		}
		return strings.Join(words, " "), nil

	case "wait-together":
		err = concurrently(func() error { return onlyErr(d.db.Wait(ctx, key, 0)) })
	case "count-together":
		err = concurrently(func() error { return d.countUnderLock(ctx, key) })
	case "relock-until":
		err = d.relockUntil(ctx, key, parseSeconds(value))
	case "end-watch-after":
		time.AfterFunc(parseSeconds(key), d.stopWatch)

	case "list":
		return formatList(d.db.List(ctx, key))
	case "scan":
		return formatList(d.db.Scan(ctx, parseRange(key, value)))
	case "count":
		n, err := d.db.Count(ctx, parseRange(key, value))
		return fmt.Sprint(n), err
	case "count-zeros":
		got, err := d.db.Get(ctx, key)
		for listed, listErr := range d.db.List(ctx, key) {
			return fmt.Sprint(strings.Count(got.Value, "\x00"), strings.Count(listed.Value, "\x00")), errors.Join(err, listErr)
		}
		return "absent", err

	case "add":
		sum, err := d.db.AddWithTTL(ctx, key, parseInt(value), parseSeconds(extra))
		return fmt.Sprint(sum), err
	case "delete-prefix":
		deleted, err := d.db.DeletePrefix(ctx, key)
		return fmt.Sprint(deleted), err
	case "delete-all":
		deleted, err := d.db.DeleteAll(ctx)
		return fmt.Sprint(deleted), err
	case "next":
		items, err, _ := d.next()
		if errors.Is(err, context.Canceled) {
			return "ended", nil
		}
		return formatChanges(items), err

	case "put":
		_, err = d.db.Put(ctx, key, value, 0)
	case "put-in-background":
		go func() { _, _ = d.db.Put(ctx, key, value, 0) }()
	case "put-bytes":
		_, err = d.db.Put(ctx, key, strings.Repeat("x", int(parseInt(value))), 0)
	case "put-if":
		_, err = d.db.Do(ctx, client.If(key, uint64(parseInt(extra))), client.Put(key, value, 0))
	case "put-locked":
		_, err = d.db.Do(ctx, d.lock.Check(), client.Put(key, value, 0))
	case "delete":
		err = d.db.Delete(ctx, key)
	case "delete-if":
		_, err = d.db.Do(ctx, client.If(key, uint64(parseInt(value))), client.Delete(key))

	case "watch":
		ctx, d.stopWatch = context.WithCancel(ctx)
		d.next = pull(d.t, sortedStates(d.db.Watch(ctx, key)))
	case "changes":
		ctx, d.stopWatch = context.WithCancel(ctx)
		d.next = pull(d.t, d.db.Changes(ctx, key))

	case "lock":
		d.lock, err = d.acquireLock(ctx, key, parseSeconds(value), parseSeconds(extra))
	case "lock-with":
		if parseSeconds(extra) == 0 {
			d.lock, err = d.db.TryLockWithValue(ctx, key, value, time.Hour)
		} else {
			d.lock, err = d.db.LockWithValue(ctx, key, value, time.Hour)
		}
	case "holder":
		it, err := d.db.Holder(ctx, key)
		return formatHolder(it), err
	case "watch-holder":
		d.nextHolder = pull(d.t, d.db.WatchHolder(ctx, key))
	case "next-holder":
		it, err, _ := d.nextHolder()
		return formatHolder(it), err
	case "await-loss":
		<-d.lock.Context.Done()
		if cause := context.Cause(d.lock.Context); !errors.Is(cause, client.ErrLockLost) {
			err = cause
		}
	case "release":
		err = d.lock.Release()

	case "register":
		// Unlike its Python counterpart, Register blocks during an outage, so run it in the
		// background.
		d.registered = sync.OnceValues(func() (*client.Registration, error) {
			return d.db.Register(ctx, key, value, parseSeconds(extra))
		})
		go func() { _, _ = d.registered() }()
	case "set-registered", "unregister":
		registration, err := d.registered()
		if err != nil {
			return "", err
		}
		if verb == "unregister" {
			return "ok", registration.Release()
		}
		return "ok", registration.Set(ctx, strings.Repeat(key, max(int(parseInt(value)), 1)))

	default:
		return "unknown command " + verb, nil
	}
	return "ok", err
}

// concurrently runs fn in four goroutines and returns their combined errors.
func concurrently(fn func() error) error {
	errs := make([]error, 4)
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() { errs[i] = fn() })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (d *goDriver) countUnderLock(ctx context.Context, key string) error {
	for range 5 {
		lock, err := d.db.Lock(ctx, key, time.Hour)
		if err != nil {
			return err
		}

		it, err := d.db.Get(ctx, key)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return errors.Join(err, lock.Release())
		}
		_, err = d.db.Put(ctx, key, fmt.Sprint(parseInt(it.Value)+1), 0)
		if err := errors.Join(err, lock.Release()); err != nil {
			return err
		}
	}
	return nil
}

// relockHoldTime is how long the relock-until command holds the lock each time.
const relockHoldTime = 150 * time.Millisecond

// relockUntil keeps reacquiring a lock until the key of the same name exists.
func (d *goDriver) relockUntil(ctx context.Context, name string, wait time.Duration) error {
	for {
		lock, err := d.acquireLock(ctx, name, time.Hour, wait)
		if errors.Is(err, client.ErrLockHeld) {
			continue
		}
		if err != nil {
			return err
		}

		time.Sleep(relockHoldTime)
		items, err := d.db.GetMany(ctx, name)
		if err := errors.Join(err, lock.Release()); err != nil || len(items) > 0 {
			return err
		}
	}
}

func (d *goDriver) acquireLock(ctx context.Context, name string, ttl, wait time.Duration) (*client.Lock, error) {
	if wait == 0 {
		return d.db.TryLock(ctx, name, ttl)
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	return d.db.Lock(ctx, name, ttl)
}

func pull[T any](t *testing.T, stream iter.Seq2[T, error]) func() (T, error, bool) {
	next, stop := iter.Pull2(stream)
	t.Cleanup(func() {
		if !t.Failed() { // after a failure, next may still be running
			stop()
		}
	})
	return next
}

func formatHolder(it client.Item) string {
	if it.ETag == 0 {
		return "absent"
	}
	return fmt.Sprint(escape(it.Value), " ", it.ETag)
}

func sortedStates(states iter.Seq2[map[string]client.Item, error]) iter.Seq2[[]client.Change, error] {
	return func(yield func([]client.Change, error) bool) {
		for items, err := range states {
			if !yield(sortedChanges(items), err) {
				return
			}
		}
	}
}

func sortedChanges(items map[string]client.Item) (list []client.Change) {
	for _, key := range slices.Sorted(maps.Keys(items)) {
		list = append(list, client.Change{Item: items[key]})
	}
	return list
}

// parseRange parses a range's bounds, given as a query string, and a list of its options.
func parseRange(bounds, options string) client.Range {
	query, _ := url.ParseQuery(bounds)
	return client.Range{
		Prefix: query.Get("prefix"), Start: query.Get("start"), End: query.Get("end"),
		Reverse: strings.Contains(options, "reverse"), KeysOnly: strings.Contains(options, "keys_only"),
	}
}

func formatList(list iter.Seq2[client.Item, error]) (string, error) {
	var items []client.Change
	for it, err := range list {
		if err != nil {
			return "", err
		}
		items = append(items, client.Change{Item: it})
	}
	return formatChanges(items), nil
}

func parseInt(text string) int64 {
	n, _ := strconv.ParseInt(text, 10, 64)
	return n
}

func parseSeconds(text string) time.Duration {
	d, _ := time.ParseDuration(text + "s")
	return d
}

func escape(text string) string { return strings.ReplaceAll(url.QueryEscape(text), "%2F", "/") }

// formatChanges formats each item as KEY=VALUE, or as -KEY if it was deleted.
func formatChanges(items []client.Change) string {
	var words []string
	for _, it := range items {
		if it.Deleted {
			words = append(words, "-"+escape(it.Key))
		} else {
			words = append(words, escape(it.Key)+"="+escape(it.Value))
		}
	}
	return strings.Join(words, " ")
}
