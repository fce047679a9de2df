package command

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/internal/program/settings"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/urfave/cli/v2"
	"go.uber.org/zap"
)

// purpose is what a command needs a node for.
type purpose int

const (
	toInspect purpose = iota // a health port is enough
	toBackUp                 // needs the admin socket or port
	toChange                 // likewise, and the command never guesses which cluster is meant
)

// atAdminUsage describes where a node accepts admin requests, for help texts and errors.
const atAdminUsage = "the data directory of a node running on this host, or a node's admin-listen address (HOST:PORT)"

// atAnyNodeUsage describes where a node lists the members, for help texts and errors.
const atAnyNodeUsage = "any node's health address (HOST:PORT) or data directory"

// certsFlag is for commands that connect to a node's admin-listen.
var certsFlag = &cli.StringFlag{Name: "certs", Usage: "connect over TLS, trusting the ca.crt in `DIR`\n" +
	"Required if the admin-listen port uses TLS. If it requires a token, put the secret in DENGINE_TOKEN."}

// atUsage describes the values of --at that serve the purpose.
func (p purpose) atUsage() string {
	if p == toInspect {
		return atAnyNodeUsage
	}
	return atAdminUsage
}

// atFlag returns the flag that names the node to ask.
func atFlag(use purpose) cli.Flag {
	port := "admin"
	if use == toInspect {
		port = "health"
	}
	usage := "`NODE` to ask: data directory or " + port + " address\nSpecify " + use.atUsage() + "."
	return &cli.StringFlag{Name: "at", Usage: usage, Value: cmp.Or(os.Getenv("DENGINE_DATA_DIR"), standardDataDir)}
}

// adminAt returns a client for the node that the flags of a command name.
func adminAt(c *cli.Context, use purpose) (*admin.Client, error) {
	at, err := settings.ParseAddress(c.String("at"))
	if err != nil {
		return nil, fmt.Errorf("--at %w", err)
	}
	isNamed := c.IsSet("at") || os.Getenv("DENGINE_DATA_DIR") != ""
	if !isNamed && !hasNode(at) {
		at, err = findNode(c.Context, localHealthAddrs(), use)
		if err != nil {
			return nil, err
		}
		fmt.Fprintf(c.App.ErrWriter, "using --at %s\n", at)
	}
	if first := filepath.Join(at, "n1"); !hasNode(at) && hasNode(first) {
		return nil, fmt.Errorf("%s contains a whole cluster; specify one node, such as --at %s", at, first)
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

// findNode returns the value of --at for a command that has none, on a host whose standard data
// directory has no node. It looks for a node such as those of dengine-up at the health addresses.
func findNode(ctx context.Context, healthAddrs []string, use purpose) (string, error) {
	found, ok := askLocalNodes(ctx, healthAddrs)
	if !ok {
		return "", fmt.Errorf("no node found in %s or at %s; set --at to %s; "+
			"with dengine-up, use n1, n2, … inside its data directory",
			standardDataDir, healthAddrs[0], use.atUsage())
	}
	at := found.DataDir
	if use == toInspect {
		at = found.health
	} else if !filepath.IsAbs(at) {
		return "", fmt.Errorf("node %s is running on this host; set --at to the path of its data directory (%s)", found.ID, at)
	}
	isOtherClusterLikely := os.Getenv("DENGINE_URL") != "" // kv and lock then use another address too
	if use == toChange || isOtherClusterLikely {
		return "", fmt.Errorf("no node specified; to use node %s on this host, add --at %s", found.ID, at)
	}
	return at, nil
}

// localNode is the part of a node's status that findNode needs.
type localNode struct {
	ID      string `json:"id"`
	Ready   bool   `json:"ready"`
	DataDir string `json:"data_dir"`
	health  string // the address that responded
}

// localHealthAddrs returns the health ports of the nodes that dengine-up starts by default.
func localHealthAddrs() (addrs []string) {
	for port := 10001; port <= 10007; port++ {
		addrs = append(addrs, fmt.Sprint("127.0.0.1:", port))
	}
	return addrs
}

// localTimeout is how long askLocalNodes waits for each node, which may be paused.
const localTimeout = time.Second

// askLocalNodes returns the first node that is ready, or else the first one that responds.
func askLocalNodes(ctx context.Context, healthAddrs []string) (first localNode, ok bool) {
	for _, addr := range healthAddrs {
		n := localNode{health: addr}
		ctx, cancel := context.WithTimeout(ctx, localTimeout)
		err := admin.At(addr, nil).Ask(ctx, http.MethodGet, healthcheck.PathStatus, &n)
		cancel()
		if err != nil || n.DataDir == "" {
			continue
		}
		if n.Ready {
			return n, true
		}
		first = cmp.Or(first, n)
	}
	return first, first.health != ""
}

// hasNode reports whether dir is the data directory of a node, and this user can read it.
func hasNode(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "node.json"))
	return err == nil
}
