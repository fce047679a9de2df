package command

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/dengine/dengine/client"
	"github.com/urfave/cli/v2"
)

// holderCommand returns the command that reads or follows the value of a lock's holder.
func holderCommand(out io.Writer) *cli.Command {
	return &cli.Command{
		Name: "holder", Category: "Data", ArgsUsage: "NAME", Usage: "print the value of a lock's holder",
		Description: `Prints the value that the current holder of the lock NAME gave it, as with "lock --value". The
exit status is 2 if the lock is free. A holder that has died is reported until its lock expires.

    dengine-node holder scheduler
    dengine-node holder --watch scheduler

The value is quoted if it is empty or contains special characters, such as a line break. With
--watch, the command prints a line now and whenever the holder changes, and keeps running through
outages. The line is empty while the lock is free.`,
		Flags: clientFlags(&cli.BoolFlag{Name: "watch", Usage: "keep running, and print each new holder"}),
		Action: func(c *cli.Context) error {
			if c.NArg() != 1 {
				return errors.New("usage: dengine-node holder [--watch] NAME")
			}
			db, err := newClient(c)
			if err != nil {
				return err
			}

			ctx, name := warnIfUnreachable(c), c.Args().First()
			if c.Bool("watch") {
				return suggestURL(c, unlessInterrupted(ctx, watchHolder(ctx, db, out, name)))
			}
			return suggestURL(c, printHolder(ctx, db, out, name))
		},
	}
}

func printHolder(ctx context.Context, db *client.Client, out io.Writer, name string) error {
	holder, err := db.Holder(ctx, name)
	if errors.Is(err, client.ErrNotFound) {
		return exitError{exitNotFound, fmt.Sprintf("nobody holds the lock %q", name)}
	}
	if err != nil {
		return err
	}

	_, err = fmt.Fprintln(out, holderLine(holder))
	return err
}

// watchHolder prints the lock's holder whenever it changes. It only returns on error.
func watchHolder(ctx context.Context, db *client.Client, out io.Writer, name string) error {
	for holder, err := range db.WatchHolder(ctx, name) {
		if err != nil {
			return err
		}
		if _, err := fmt.Fprintln(out, holderLine(holder)); err != nil {
			return err
		}
	}
	return nil
}

func holderLine(holder client.Item) string {
	if holder.ETag != 0 && holder.Value == "" {
		return `""`
	}
	return quoteIfUnsafe(holder.Value)
}
