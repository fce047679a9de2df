package command

import (
	"errors"
	"fmt"
	"io"
	"iter"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/kvjson"
	"github.com/urfave/cli/v2"
)

// printList prints the keys under prefix that the flags select, or their number.
func printList(c *cli.Context, db *client.Client, out io.Writer, prefix string) error {
	r := client.Range{
		Prefix: prefix, Start: c.String("start"), End: c.String("end"),
		Reverse: c.Bool("reverse"), KeysOnly: c.Bool("keys-only"),
	}
	if c.IsSet("end") && r.End == "" {
		return errors.New("--end is empty, which no key sorts before; omit it for no upper bound")
	}
	if c.Bool("count") {
		return printCount(c, db, out, r)
	}

	if c.Bool("json") {
		return printJSONList(out, db.Scan(c.Context, r), r.KeysOnly)
	}

	format := listLine
	if r.KeysOnly {
		format = func(item client.Item) string { return quoteIfUnsafe(item.Key) + "\n" }
	}

	for item, err := range db.Scan(c.Context, r) {
		if err != nil {
			return err
		}
		if _, err := io.WriteString(out, format(item)); err != nil {
			return err
		}
	}
	return nil
}

// printJSONList prints one object per item, in such a way that kv import refuses a list that was cut
// short. A failure adds a line that says so. In case the process is killed instead, each object stays
// open until the next one is ready.
func printJSONList(out io.Writer, items iter.Seq2[client.Item, error], keysOnly bool) error {
	closing := ""
	for item, err := range items {
		if err != nil {
			_, _ = io.WriteString(out, closing+backup.IncompleteLine) // err is the more useful one
			return err
		}
		if _, err := io.WriteString(out, closing+openJSONObject(item, keysOnly)); err != nil {
			return err
		}
		closing = "}\n"
	}

	_, err := io.WriteString(out, closing)
	return err
}

func printCount(c *cli.Context, db *client.Client, out io.Writer, r client.Range) error {
	for _, flag := range []string{"reverse", "keys-only", "json"} {
		if c.Bool(flag) {
			return fmt.Errorf("--count prints only a number, so it cannot be combined with --%s", flag)
		}
	}

	n, err := db.Count(c.Context, r)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(out, n)
	return err
}

func listLine(item client.Item) string {
	return quoteIfUnsafe(item.Key) + "\t" + quoteIfUnsafe(item.Value) + "\n"
}

// openJSONObject formats item like a key in a JSON backup, but without the closing brace. There is no
// header to say when the list was taken, so it gives the expiry time instead of a TTL.
func openJSONObject(item client.Item, keysOnly bool) string {
	b := kvjson.AppendField([]byte("{"), "key", []byte(item.Key))
	if !keysOnly { // an empty value would let kv import erase the real one
		b = kvjson.AppendField(append(b, ','), "value", []byte(item.Value))
	}
	b = fmt.Appendf(b, `,"etag":"\"%d\""`, item.ETag)
	if !item.Expires.IsZero() {
		b = fmt.Appendf(b, `,"expires":%q`, item.Expires.UTC().Round(time.Millisecond).Format(time.RFC3339Nano))
	}
	return string(b)
}
