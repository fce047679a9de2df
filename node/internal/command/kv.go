package command

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"
)

const kvOperands = "get KEY | put KEY [VALUE] | delete KEY | list [PREFIX] | watch KEY"

// kvFlagVerbs has the flags of kv that only some of its verbs take.
var kvFlagVerbs = map[string][]string{
	"ttl": {"put"}, "if-absent": {"put"}, "if-match": {"put", "delete"}, "etag": {"get"}, "prefix": {"watch"},
}

// kvCommand returns the command that reads and writes keys.
func kvCommand(stdout io.Writer) *cli.Command {
	return &cli.Command{
		Name: "kv", ArgsUsage: kvOperands, Usage: "get, put, delete, list or watch keys", HideHelpCommand: true,
		Description: "Without VALUE, put reads standard input. list prints a line for each key: the key, a tab, and the value.\n" +
			"watch prints the value now and after each change, or an empty line if the key does not exist.\n" +
			"The exit status is 2 if the key does not exist, and 3 if a condition does not hold.",
		Flags: clientFlags(
			&cli.DurationFlag{Name: "ttl", Usage: "put: the key expires after this duration", DefaultText: "never"},
			&cli.BoolFlag{Name: "if-absent", Usage: "put: only if the key does not exist"},
			&cli.Uint64Flag{Name: "if-match", Usage: "put, delete: only if the key has this ETag", DefaultText: "any"},
			&cli.BoolFlag{Name: "etag", Usage: "get: print the ETag instead of the value"},
			&cli.BoolFlag{Name: "prefix", Usage: "watch: print the list of all keys that begin with KEY, and an empty line"},
		),
		Action: func(c *cli.Context) error { return runKV(c, stdout) },
	}
}

func runKV(c *cli.Context, out io.Writer) error {
	args := c.Args().Slice()
	if i := slices.Index(args, "--"); i >= 0 { // package cli leaves it behind an operand
		args = slices.Delete(args, i, i+1)
	}
	usage := errors.New("usage: dengine-node kv " + kvOperands)
	if slices.Equal(args, []string{"list"}) {
		args = append(args, "")
	}
	hasValue := len(args) == 3 && args[0] == "put"
	if len(args) != 2 && !hasValue {
		return usage
	}
	verb := args[0]
	key := args[1]
	for name, verbs := range kvFlagVerbs {
		if c.IsSet(name) && !slices.Contains(verbs, verb) {
			return fmt.Errorf("--%s means nothing to kv %s: leave it out", name, verb)
		}
	}
	cl, err := newClient(c)
	if err != nil {
		return err
	}
	r := request{method: strings.ToUpper(verb), path: keyPath(key)}
	switch verb {
	case "list", "watch":
		return cl.show(c.Context, out, key, verb == "list" || c.Bool("prefix"), verb == "watch")
	case "get":
		r.path += "raw"
	case "put":
		if hasValue {
			r.body = args[2]
			break
		}
		value, err := io.ReadAll(os.Stdin)
		if err != nil {
			return err
		}
		r.body = string(value)
	case "delete":
	default:
		return usage
	}
	if c.IsSet("ttl") {
		r.path += "ttl=" + c.Duration("ttl").String()
	}
	if c.IsSet("if-match") {
		r.ifMatch = fmt.Sprintf(`"%d"`, c.Uint64("if-match"))
	}
	if c.Bool("if-absent") {
		r.ifNoneMatch = "*"
	}
	resp, err := cl.do(c.Context, r)
	switch {
	case resp.isMissingKey():
		return exitError{exitNotFound, fmt.Sprintf("key %q does not exist", key)}
	case resp.status == http.StatusPreconditionFailed:
		return exitError{exitConditionFailed, fmt.Sprintf("key %q was not changed: the condition does not hold", key)}
	case err != nil:
		return err
	case c.Bool("etag"):
		_, err = fmt.Fprintln(out, strings.Trim(resp.etag, `"`))
	case verb == "get":
		_, err = out.Write(resp.body)
	}
	return err
}

// isMissingKey tells a key that does not exist from the 404 of a wrong address.
func (r response) isMissingKey() bool {
	return r.status == http.StatusNotFound && strings.Contains(string(r.body), "key_not_found")
}

// show prints a value, or the keys with a prefix. With follow, it prints them again after each
// change, until ctx ends.
func (cl *client) show(ctx context.Context, out io.Writer, key string, isPrefix, follow bool) error {
	r := request{method: http.MethodGet, path: keyPath(key) + "raw"}
	if isPrefix {
		r.path = "/kv?limit=1000&prefix=" + url.QueryEscape(key)
	}
	for {
		resp, err := cl.do(ctx, r)
		switch {
		case follow && ctx.Err() != nil:
			return nil
		case resp.isMissingKey():
			resp = response{}
		case err != nil:
			return err
		}
		isUnchanged := resp.status == http.StatusNotModified || resp.etag == r.ifNoneMatch
		if r.wait > 0 && isUnchanged {
			continue
		}
		if isPrefix {
			err = cl.printList(ctx, out, resp.body)
		} else {
			_, err = out.Write(resp.body)
		}
		if err != nil || !follow {
			return err
		}
		fmt.Fprintln(out)
		r.ifNoneMatch = resp.etag
		r.wait = maxWait
	}
}

// printList prints the first page of a list, and requests and prints all others.
func (cl *client) printList(ctx context.Context, out io.Writer, body []byte) error {
	for {
		var page struct {
			Cursor string
			Items  []struct {
				Key, Value string
				KeyBytes   []byte `json:"key_base64"`
				ValueBytes []byte `json:"value_base64"`
			}
		}
		if err := json.Unmarshal(body, &page); err != nil {
			return fmt.Errorf("read the list: %w", err)
		}
		for _, item := range page.Items {
			_, err := fmt.Fprintf(out, "%s\t%s\n", quoteIfUnsafe(item.Key+string(item.KeyBytes)), quoteIfUnsafe(item.Value+string(item.ValueBytes)))
			if err != nil {
				return err
			}
		}
		if page.Cursor == "" {
			return nil
		}
		next, err := cl.do(ctx, request{method: http.MethodGet, path: "/kv?limit=1000&cursor=" + url.QueryEscape(page.Cursor)})
		if err != nil {
			return err
		}
		body = next.body
	}
}

// quoteIfUnsafe returns s, in quotes and with escapes if it could break a line or control a terminal.
func quoteIfUnsafe(s string) string {
	isUnsafe := func(r rune) bool { return !strconv.IsPrint(r) || r == '\uFFFD' } // not UTF-8
	if strings.ContainsFunc(s, isUnsafe) || strings.HasPrefix(s, `"`) {
		return strconv.Quote(s)
	}
	return s
}
