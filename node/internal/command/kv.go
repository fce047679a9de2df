package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/dengine/dengine/client"
	"github.com/urfave/cli/v2"
)

const kvOperands = "get KEY | put KEY [VALUE] | add KEY [N] | delete KEY | list [PREFIX] | watch KEY"

// kvFlagVerbs maps each verb-specific kv flag to the verbs that accept it.
var kvFlagVerbs = map[string][]string{
	"ttl": {"put", "add"}, "if-absent": {"put"}, "if-match": {"put", "delete"}, "if-locked": {"put", "add", "delete"},
	"etag": {"get"}, "prefix": {"watch"}, "consistency": {"get", "list"},
}

// kvCommand returns the command that reads and writes keys.
func kvCommand(stdout io.Writer) *cli.Command {
	return &cli.Command{
		Name: "kv", Category: "Data", Usage: "get, put, increment, delete, list or watch keys",
		UsageText: `dengine-node kv get KEY           print a value
dengine-node kv put KEY [VALUE]   store VALUE, or stdin if VALUE is omitted
dengine-node kv add KEY [N]       add N (default: 1) to a decimal value and print the sum
dengine-node kv delete KEY        delete a key
dengine-node kv list [PREFIX]     print one key and value per line, separated by a tab
dengine-node kv watch KEY         print the value now and after every change`,
		Description: `Put -- before a key or value that starts with a dash. The add command treats a missing key as 0.
The watch command prints an empty line for a missing key and keeps running through outages.
You can also set DENGINE_URL and DENGINE_CERTS. To use a token, put its secret in DENGINE_TOKEN.

The exit status is 2 if the key does not exist, 3 if a condition fails, and 4 if the outcome of
a write is unknown.

    dengine-node kv put --ttl 1h --if-absent greeting hello
    dengine-node kv watch --prefix services/`,
		Flags: clientFlags(
			&cli.StringFlag{Name: "at", Usage: "use the local node with data directory `DIR` instead of --url\n" +
				"This does not require a token and works even if /kv is disabled."},
			&cli.DurationFlag{Name: "ttl", DefaultText: "never", Usage: "put, add: expire the key after `DURATION`\n" +
				"The add command only sets the TTL when it creates the key."},
			&cli.BoolFlag{Name: "if-absent", Usage: "put: only if the key does not exist"},
			&cli.Uint64Flag{Name: "if-match", DefaultText: "any", Usage: "put, delete: only if the key has this `ETAG`"},
			&cli.BoolFlag{Name: "if-locked", Usage: "put, add, delete: only if the enclosing lock command still holds its lock"},
			&cli.BoolFlag{Name: "etag", Usage: "get: print the ETag instead of the value"},
			&cli.StringFlag{Name: "consistency", Usage: "get, list: `LEVEL`, linearizable or eventual\n" +
				"Eventual reads are cheaper but may miss recent writes.", Value: string(client.Linearizable)},
			&cli.BoolFlag{Name: "prefix", Usage: "watch: list all keys that start with KEY\n" +
				"Each list is followed by an empty line."},
		),
		Action: func(c *cli.Context) error { return runKV(c, stdout) },
	}
}

func runKV(c *cli.Context, out io.Writer) error {
	args := c.Args().Slice()
	if i := slices.Index(args, "--"); i >= 0 { // package cli does not strip a -- that follows an operand
		args = slices.Delete(args, i, i+1)
	}

	usage := errors.New("usage: dengine-node kv " + kvOperands)
	if slices.Equal(args, []string{"list"}) {
		args = append(args, "")
	}
	hasValue := len(args) == 3 && (args[0] == "put" || args[0] == "add")
	if len(args) != 2 && !hasValue {
		return usage
	}

	verb := args[0]
	key := args[1]
	for name, verbs := range kvFlagVerbs {
		if c.IsSet(name) && !slices.Contains(verbs, verb) {
			return fmt.Errorf("--%s does not apply to kv %s, only to kv %s", name, verb, strings.Join(verbs, ", kv "))
		}
	}

	db, err := newClient(c)
	if err != nil {
		return err
	}

	switch verb {
	case "get":
		return printValue(c, db, out, key)
	case "list":
		return printList(c.Context, db, out, key)
	case "watch":
		watch := watchKey
		if c.Bool("prefix") {
			watch = watchPrefix
		}
		if err := watch(c.Context, db, out, key); c.Context.Err() == nil {
			return err
		}
		return nil
	case "put":
		return putKey(c, db, key, args[2:])
	case "add":
		return addToKey(c, db, out, key, args[2:])
	case "delete":
		_, err := writeKey(c, db, key, client.Delete(key))
		return err
	}
	return usage
}

// putKey stores the first operand under key. If there are no operands, it reads the value from
// stdin.
func putKey(c *cli.Context, db *client.Client, key string, operands []string) (err error) {
	var value string
	if len(operands) > 0 {
		value = operands[0]
	} else {
		value, err = readStdin(c.Context)
		if err != nil {
			return err
		}
	}

	_, err = writeKey(c, db, key, client.Put(key, value, c.Duration("ttl")))
	return err
}

// addToKey adds the first operand, which defaults to 1, to the key's value and prints the sum.
func addToKey(c *cli.Context, db *client.Client, out io.Writer, key string, operands []string) (err error) {
	n := int64(1)
	if len(operands) > 0 {
		n, err = strconv.ParseInt(operands[0], 10, 64)
		if err != nil {
			return fmt.Errorf("cannot add %q: want a 64-bit integer", operands[0])
		}
	}

	results, err := writeKey(c, db, key, client.AddWithTTL(key, n, c.Duration("ttl")))
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(out, results[0].Sum)
	return err
}

// readStdin reads all of standard input, unless ctx is done first.
func readStdin(ctx context.Context) (string, error) {
	var value []byte
	done := make(chan error, 1)
	go func() { // the read can't be interrupted, so this goroutine may live until the process exits
		var err error
		value, err = io.ReadAll(os.Stdin)
		done <- err
	}()

	select {
	case err := <-done:
		return string(value), err
	case <-ctx.Done():
		return "", errors.New("interrupted while reading the value from standard input; nothing was written")
	}
}

// writeKey applies write, subject to the conditions given by the --if-* flags.
func writeKey(c *cli.Context, db *client.Client, key string, write client.Op) ([]client.Result, error) {
	ops := []client.Op{write}
	if c.IsSet("if-match") {
		ops = append(ops, client.If(key, c.Uint64("if-match")))
	}
	if c.Bool("if-absent") {
		ops = append(ops, client.IfAbsent(key))
	}
	if c.Bool("if-locked") {
		etag, err := strconv.ParseUint(os.Getenv(envLockToken), 10, 64)
		if err != nil || etag == 0 || os.Getenv(envLockKey) == "" {
			return nil, fmt.Errorf(`--if-locked requires %s and %s; run kv under "dengine-node lock"`, envLockKey, envLockToken)
		}
		ops = append(ops, client.If(os.Getenv(envLockKey), etag))
	}

	results, err := db.Do(c.Context, ops...)
	if errors.Is(err, client.ErrConditionFailed) {
		return nil, exitError{exitConditionFailed, fmt.Sprintf("key %q was not changed: %v", key, err)}
	}
	if errors.Is(err, client.ErrOutcomeUnknown) {
		return nil, exitError{exitOutcomeUnknown, err.Error()}
	}
	return results, err
}

// printValue prints the key's value, or its ETag if --etag is set.
func printValue(c *cli.Context, db *client.Client, out io.Writer, key string) error {
	item, err := db.Get(c.Context, key)
	switch {
	case errors.Is(err, client.ErrNotFound):
		return exitError{exitNotFound, fmt.Sprintf("key %q does not exist", key)}
	case err != nil:
		return err
	case c.Bool("etag"):
		_, err = fmt.Fprintln(out, item.ETag)
	default:
		_, err = io.WriteString(out, item.Value)
	}
	return err
}

func printList(ctx context.Context, db *client.Client, out io.Writer, prefix string) error {
	for item, err := range db.List(ctx, prefix) {
		if err != nil {
			return err
		}
		if _, err := io.WriteString(out, listLine(item)); err != nil {
			return err
		}
	}
	return nil
}

// watchKey prints the key's current value, and prints it again whenever it changes. It only returns
// on error.
func watchKey(ctx context.Context, db *client.Client, out io.Writer, key string) error {
	etag := uint64(math.MaxUint64) // never matches, so the first Wait returns immediately
	for {
		item, err := db.Wait(ctx, key, etag)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return err
		}
		if _, err := fmt.Fprintln(out, item.Value); err != nil {
			return err
		}
		etag = item.ETag
	}
}

// watchPrefix is like watchKey but lists all the keys under prefix.
func watchPrefix(ctx context.Context, db *client.Client, out io.Writer, prefix string) error {
	for items, err := range db.Watch(ctx, prefix) {
		if err != nil {
			return err
		}

		var list strings.Builder
		for _, key := range slices.Sorted(maps.Keys(items)) {
			list.WriteString(listLine(items[key]))
		}
		if _, err := fmt.Fprintln(out, list.String()); err != nil {
			return err
		}
	}
	return nil
}

func listLine(item client.Item) string {
	return quoteIfUnsafe(item.Key) + "\t" + quoteIfUnsafe(item.Value) + "\n"
}

// quoteIfUnsafe quotes s if it could break up a line of output or send control sequences to a
// terminal.
func quoteIfUnsafe(s string) string {
	isUnsafe := func(r rune) bool { return !strconv.IsPrint(r) || r == '\uFFFD' } // U+FFFD indicates invalid UTF-8
	if strings.ContainsFunc(s, isUnsafe) || strings.HasPrefix(s, `"`) {
		return strconv.Quote(s)
	}
	return s
}
