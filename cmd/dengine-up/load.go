package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/dengine/dengine/launcher"
	"github.com/urfave/cli/v2"
)

func (a *app) loadCommand() *cli.Command {
	l := launcher.DefaultLoadConfig()
	return &cli.Command{
		Name: "load", Usage: "send writes and reads, and show every second what clients notice, until Ctrl-C", ArgsUsage: "[PATH]",
		Description: "Kill, pause or cut off a node meanwhile. At the end, load checks that every acknowledged write\n" +
			"is there exactly once, and deletes its keys. The exit status is 1 if a write was lost or repeated.\n\n" +
			"With a PATH such as /, load sends GET requests for that path, and shows the statuses of the\n" +
			"responses. This works with every program that --node-cmd runs.",
		Flags: []cli.Flag{
			&cli.IntFlag{Name: "writers", Value: l.Writers, Destination: &l.Writers,
				Usage: "number of clients that write, each one request at a time"},
			&cli.IntFlag{Name: "readers", Value: l.Readers, Destination: &l.Readers,
				Usage: "number of clients that read the written keys, or request PATH"},
			&cli.IntFlag{Name: "rate", Value: l.Rate, Destination: &l.Rate,
				Usage: "requests per second of all clients together; 0: no limit"},
			&cli.DurationFlag{Name: "for", Destination: &l.For,
				Usage: "stop after this duration"},
			&cli.StringFlag{Name: "at", Destination: &l.At,
				Usage: "HOST:PORT of another cluster's balancer or leader"},
			&cli.StringFlag{Name: "certs", Destination: &l.Certs,
				Usage: "directory with ca.crt, if --at names a port with TLS; the secret of a token is read from DENGINE_TOKEN"},
		},
		Action: interruptible(func(ctx context.Context, c *cli.Context) error {
			if c.NArg() > 1 {
				return fmt.Errorf("load got %d paths, and takes one", c.NArg())
			}
			l.Path = c.Args().First()
			l.Token = os.Getenv("DENGINE_TOKEN")
			return launcher.Load(ctx, a.config, l, a.stdout)
		}),
	}
}

func (a *app) demo(ctx context.Context, c *cli.Context) error {
	if a.config.JSON {
		return errors.New("demo prints no JSON: use load --json")
	}
	log, err := a.logger()
	if err != nil {
		return err
	}
	return launcher.Demo(ctx, a.config, c.Int("kills"), a.stdout, log)
}
