package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/internal/program"
	"github.com/dengine/dengine/node/internal/clock"
	"github.com/urfave/cli/v2"
)

const initDescription = `Start all the listed nodes, then run this once, on any of them. It refuses if one of them has
data, or does not respond within 45 seconds.

If the cluster has existed before, do not run init. Check that the data disks are mounted and
data_dir is correct, and if the data is lost, run restore.`

const (
	// initPatience is how long init waits for a node that was started just before it.
	initPatience = 5 * time.Second
	// initTimeout lets init wait for the other nodes to respond, and then for them to join.
	initTimeout = 2*admin.BootstrapWait + 2*initPatience
)

// initCommand returns the command that creates a cluster.
func initCommand(out *program.Output) *cli.Command {
	var stderr io.Writer
	create := func(ctx context.Context, node *admin.Client, _ string) (healthcheck.Membership, string, error) {
		var m healthcheck.Membership
		err := retryInit(ctx, stderr, func() error { return node.Do(ctx, http.MethodPost, admin.PathInit, &m) })
		return m, "Created cluster " + m.Cluster + ".", err
	}

	cmd := memberCommand(out, "init", "", toChange, create, "create a new, empty cluster", initDescription)
	for _, f := range cmd.Flags {
		if timeout, ok := f.(*cli.DurationFlag); ok {
			timeout.Value = initTimeout
		}
	}
	cmd.Before = func(c *cli.Context) error {
		stderr = c.App.ErrWriter
		awaitDataDir(c)
		return nil
	}
	return cmd
}

// awaitDataDir gives a node that was started just before init time to create the default data directory.
func awaitDataDir(c *cli.Context) {
	ctx, cancel := context.WithTimeout(c.Context, initPatience)
	defer cancel()
	for !c.IsSet("at") && !isDataDir(c.String("at")) {
		if !clock.Sleep(ctx, 100*time.Millisecond) {
			break // the command itself reports that there is no node
		}
	}
}

// retryInit repeats request while the node may be starting, or other nodes are missing. If that takes
// more than a moment, it says why on stderr.
func retryInit(ctx context.Context, stderr io.Writer, request func() error) error {
	start := time.Now()
	explained := false
	for {
		err := request()
		refusal, refused := errors.AsType[*admin.Error](err)
		if err == nil || (refused && refusal.Code != admin.CodeNodesMissing) {
			return err
		}

		waited := time.Since(start)
		if waited >= admin.BootstrapWait || (waited >= initPatience && !refused) {
			return err
		}
		if waited >= initPatience && !explained {
			fmt.Fprintf(stderr, "%v; retrying for up to %v\n", err, admin.BootstrapWait)
			explained = true
		}
		if !clock.Sleep(ctx, 200*time.Millisecond) {
			return err
		}
	}
}
