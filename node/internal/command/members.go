package command

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/internal/certs"
	"github.com/dengine/dengine/internal/settings"
	"github.com/urfave/cli/v2"
	"go.uber.org/zap"
)

// control describes where a node accepts admin requests, for help texts and errors.
const control = "the data directory of a node that runs on this host, or the HOST:PORT of a node's admin-listen"

// anyNode describes where a node lists the members, for help texts and errors.
const anyNode = "the HOST:PORT of any node's health port, or its data directory"

// certsFlag is for commands that connect to a node's admin-listen.
var certsFlag = &cli.StringFlag{Name: "certs", Usage: "directory with ca.crt, for an admin-listen with TLS; the secret of a token is read from DENGINE_TOKEN"}

// atFlag returns the flag that names the node to ask.
func atFlag(usage string) cli.Flag {
	return &cli.StringFlag{Name: "at", Usage: usage, Value: cmp.Or(os.Getenv("DENGINE_DATA_DIR"), standardDataDir)}
}

// adminAt returns a client for the node that the flags of a command name.
func adminAt(c *cli.Context) (*admin.Client, error) {
	at, err := settings.ParseAddress(c.String("at"))
	if err != nil {
		return nil, fmt.Errorf("--at %w", err)
	}
	var encryption *tls.Config
	if dir := c.String("certs"); dir != "" {
		store, err := certs.Open(dir, certs.Other, time.Now, zap.NewNop())
		if err != nil {
			return nil, err
		}
		encryption = store.Client(certs.Node, "")
	}
	client := admin.At(at, encryption)
	client.Token = os.Getenv("DENGINE_TOKEN")
	return client, nil
}

// memberCommands returns the commands that list and change the members of a running cluster.
func memberCommands(out io.Writer) []*cli.Command {
	command := func(name, operands, usage, at string, do func(ctx context.Context, node *admin.Client, operand string) (m healthcheck.Membership, message string, err error)) *cli.Command {
		return &cli.Command{
			Name: name, Usage: usage, ArgsUsage: operands,
			Flags: []cli.Flag{
				atFlag(at),
				&cli.DurationFlag{Name: "timeout", Usage: "stop after this duration", Value: 15 * time.Second},
				&cli.BoolFlag{Name: "json", Usage: "print JSON"}, certsFlag,
			},
			Action: func(c *cli.Context) error {
				optional, most := strings.HasPrefix(operands, "["), len(strings.Fields(operands))
				if c.NArg() > most || c.NArg() < most && !optional {
					return fmt.Errorf("usage: dengine-node %s", strings.Join(strings.Fields(name+" "+operands+" --at …"), " "))
				}
				ctx, cancel := context.WithTimeout(c.Context, c.Duration("timeout"))
				defer cancel()
				node, err := adminAt(c)
				if err != nil {
					return err
				}
				m, message, err := do(ctx, node, c.Args().First())
				if err != nil {
					return err
				}
				if !c.Bool("json") && message != "" {
					fmt.Fprintln(out, message)
				}
				return printMembers(out, admin.FromLeader(ctx, m), c.Bool("json"))
			},
		}
	}
	return []*cli.Command{
		command("members", "", "list the members of a cluster", anyNode, func(ctx context.Context, node *admin.Client, _ string) (healthcheck.Membership, string, error) {
			m, err := node.Members(ctx)
			return m, "", err
		}),
		command("add", "NAME", "allow a node to join: start it with an empty data directory, this name, and the other nodes in its settings", control, func(ctx context.Context, node *admin.Client, name string) (healthcheck.Membership, string, error) {
			m, err := node.Add(ctx, name)
			return m, name + " may join now: it becomes a member when you start it with an empty data directory. The settings of all other nodes should name it too, so that a node that loses its data directory finds it", err
		}),
		command("remove", "NAME", "remove a member; no node can join with its name until the name is added again", control, func(ctx context.Context, node *admin.Client, name string) (healthcheck.Membership, string, error) {
			m, err := node.Remove(ctx, name)
			if err != nil {
				return m, "", err
			}
			m = admin.FromLeader(ctx, m)
			return m, name + " was removed: stop it. To bring it back, add it and start it with an empty data directory" + redundancyWarning(m), nil
		}),
		command("transfer", "[NAME]", "transfer leadership to this member, or to the most up-to-date one", control, func(ctx context.Context, node *admin.Client, name string) (healthcheck.Membership, string, error) {
			m, err := node.Transfer(ctx, name)
			return m, "", err
		}),
	}
}

// redundancyWarning returns a line for operators if the failure of one more voter would stop all writes, and else "". Voters
// that have not caught up with the leader count as failed.
func redundancyWarning(m healthcheck.Membership) string {
	voters, running := 0, 0
	for _, one := range m.Members {
		if one.Voter {
			voters++
			if one.CaughtUp == nil || *one.CaughtUp { // only the leader knows which members have caught up
				running++
			}
		}
	}
	majority := voters/2 + 1
	if running > majority {
		return ""
	}
	return fmt.Sprintf("\nThe cluster can survive no further failure: writes need %d of %d voters, and %d can take part. Add a member, or start the voters that are down", majority, voters, running)
}

// printMembers writes the members as a table, or as JSON.
func printMembers(out io.Writer, m healthcheck.Membership, asJSON bool) error {
	if asJSON {
		enc := json.NewEncoder(out)
		enc.SetIndent("", "  ")
		return enc.Encode(m)
	}
	switch {
	case m.Cluster == "":
		_, err := fmt.Fprintf(out, "%s is no member of a cluster yet: %s\n", m.Node, m.Reason)
		return err
	case m.Reason != "":
		fmt.Fprintf(out, "%s is not ready: %s. The members according to this node:\n", m.Node, m.Reason)
	}
	t := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "ID\tROLE\tCAUGHT UP\tRAFT\tHTTP\tHEALTH")
	for _, one := range m.Members {
		role, caughtUp := "learner", "unknown"
		switch {
		case one.ID == m.Leader.ID:
			role = "leader"
		case one.Voter:
			role = "voter"
		}
		if one.CaughtUp != nil {
			caughtUp = map[bool]string{true: "yes", false: "no"}[*one.CaughtUp]
		}
		if one.Filled != nil {
			caughtUp = fmt.Sprintf("%d %%", *one.Filled)
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\n", one.ID, role, caughtUp, one.Raft, one.HTTP, one.Health)
	}
	err := t.Flush()
	if err == nil && len(m.MayJoin) > 0 {
		_, err = fmt.Fprintf(out, "Names that are allowed to join, and that no member has: %s\n", strings.Join(m.MayJoin, ", "))
	}
	return err
}
