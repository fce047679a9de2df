package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/urfave/cli/v2"
)

// importKeys loads the keys from the backup at path into the cluster.
func importKeys(c *cli.Context, db *client.Client, out io.Writer, path string) error {
	if c.IsSet("prefix") && c.String("prefix") == "" { // probably an unset shell variable
		return errors.New("the prefix is empty, which matches every key; omit --prefix if you mean to import them all")
	}

	src, err := openBackup(path)
	if err != nil {
		return err
	}
	defer src.Close()

	items, err := readUntilDone(c.Context, func() (iter.Seq2[client.Item, error], error) {
		return readItems(src, c.String("prefix"))
	})
	if err != nil {
		return err
	}

	im := importer{db: db, overwrite: c.Bool("overwrite")}
	return writeInBatches(c, out, items, im.write, &im.written, im.summary)
}

// readItems reads and verifies a whole backup, then returns an iterator over its keys under prefix.
func readItems(src *os.File, prefix string) (iter.Seq2[client.Item, error], error) {
	state, info, err := backup.ReadState(src)
	if err != nil {
		return nil, fmt.Errorf("nothing was imported from %s: %w", src.Name(), err)
	}

	// Only the cluster knows its limit on a value's size. If the largest value goes first, it is
	// rejected before anything else has been written.
	keys := keysLargestFirst(state, prefix)

	// A mistyped prefix must not look like a successful recovery.
	if prefix != "" && len(keys) == 0 {
		return nil, fmt.Errorf("no key in %s starts with %q; check the prefix", src.Name(), prefix)
	}

	return func(yield func(client.Item, error) bool) {
		for _, key := range keys {
			stored, _ := state.Get([]byte(key))
			item := client.Item{Key: key, Value: string(stored.Value)}
			if stored.Deadline != 0 {
				item.Expires = info.Time.Add(time.Duration(stored.Deadline) - time.Duration(state.Now()))
			}
			if !yield(item, nil) {
				return
			}
		}
	}, nil
}

// keysLargestFirst returns the keys under prefix, in descending order of their values' sizes.
func keysLargestFirst(state *kv.Machine, prefix string) []string {
	bySize := make(map[int][]string)
	for key, stored := range state.Items().All(prefix, "") {
		bySize[len(stored.Value)] = append(bySize[len(stored.Value)], key)
	}

	var keys []string
	for _, size := range slices.Backward(slices.Sorted(maps.Keys(bySize))) {
		keys = append(keys, bySize[size]...)
	}
	return keys
}

// An importer writes items to a cluster and counts the outcomes.
type importer struct {
	db        *client.Client
	overwrite bool

	written, existing, expired int
}

func (im *importer) summary() string {
	return fmt.Sprintf("wrote %s; skipped %d existing and %d expired", formatKeyCount(im.written), im.existing, im.expired)
}

// write implements batchWriter. Unless overwrite is set, each put is conditional, so that it cannot
// replace a key that another client has just created.
func (im *importer) write(ctx context.Context, batch []client.Item) error {
	exists := make(map[string]bool)
	for {
		ops, expired := im.transaction(batch, exists)
		var results []client.Result
		var err error
		if len(ops) > 0 {
			results, err = im.db.Do(ctx, ops...)
		}
		if err == nil {
			im.written += len(results)
			im.existing += len(exists)
			im.expired += expired
			return nil
		}

		// A key that we would skip anyway must not stop the import by being too large.
		if isTooLarge(err) && len(batch) == 1 && !im.overwrite {
			if _, getErr := im.db.Get(ctx, batch[0].Key); getErr == nil {
				im.existing++
				return nil
			}
		}

		// If some keys exist, try again without them.
		rejection, ok := errors.AsType[*client.Error](err)
		if !ok || len(rejection.Failed) == 0 {
			return err
		}
		for _, check := range rejection.Failed {
			exists[check.Key] = true
		}
	}
}

// transaction returns the operations that write batch, except for the keys in exists. It also leaves
// out and counts the keys that have expired or have less than the minimum TTL left.
func (im *importer) transaction(batch []client.Item, exists map[string]bool) (ops []client.Op, expired int) {
	for _, item := range batch {
		if exists[item.Key] {
			continue
		}

		var ttl time.Duration
		if !item.Expires.IsZero() {
			ttl = min(time.Until(item.Expires), kv.MaxTTL) // the backup's clock may be ahead of ours
			if ttl < time.Second {
				expired++
				continue
			}
		}

		ops = append(ops, client.Put(item.Key, item.Value, ttl))
		if !im.overwrite {
			ops = append(ops, client.IfAbsent(item.Key))
		}
	}
	return ops, expired
}
