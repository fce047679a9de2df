// Command dengine-up runs a local dengine cluster: nodes and a balancer, as child processes. Its
// other commands, such as status and kill, go to a running cluster. Package launcher does the work;
// this package has the flags, signals and exit codes.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/dengine/dengine/internal/program"
	"github.com/dengine/dengine/internal/program/settings"
	"github.com/dengine/dengine/launcher"
	"github.com/urfave/cli/v2"
	"go.uber.org/zap"
)

// exitNoWrites is the exit code of the status command if the cluster is up but not accepting writes.
// Any error gives 1, and a Go program that panics gives 2.
const exitNoWrites = 3

func main() {
	err := run(context.Background(), os.Args, os.Stdout, os.Stderr)
	switch {
	case err == nil:
		return
	case errors.Is(err, launcher.ErrNoWrites):
		os.Exit(exitNoWrites)
	case !errors.Is(err, errReported) && !errors.Is(err, launcher.ErrInconsistent):
		fmt.Fprintln(os.Stderr, "dengine-up:", err)
	}
	os.Exit(1)
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	return settings.Run(ctx, newApp(args, stdout, stderr).cli, args, commandFlags...)
}

// up starts a cluster and returns when it has stopped. With --detach, up returns when the cluster is
// ready.
func (a *app) up(c *cli.Context) error {
	if c.Args().Present() {
		return fmt.Errorf("unknown command %q; see dengine-up --help", c.Args().First())
	}
	log, err := a.logger()
	if err != nil {
		return err
	}
	defer log.Sync()
	if a.detach {
		a.config.Detach = detachFunc()
		if a.config.Detach == nil {
			return a.startDetached(c.Context)
		}
	}
	program.IgnoreBrokenPipe() // launcher.Run stops the cluster when the reader of its output has gone
	ctx, now, stop := program.TwoStageContext(c.Context)
	defer stop()
	a.config.SkipGrace = now
	return launcher.Run(ctx, a.config, a.stdout, log)
}

// logger returns the log of the launcher itself. What happens to the cluster is not logged but
// printed.
func (a *app) logger() (*zap.Logger, error) {
	logs := program.LogConfig{Level: "warn", Format: "console"}
	if a.config.JSON {
		logs.Format = "json"
	}
	if a.config.LogLevel == "debug" {
		logs.Level = "debug"
	}
	return program.NewLogger(logs, a.stderr)
}
