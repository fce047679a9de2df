package command

import (
	"strings"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/urfave/cli/v2"
)

// clientFlags returns the flags that newClient reads, followed by more.
func clientFlags(more ...cli.Flag) []cli.Flag {
	return append([]cli.Flag{
		&cli.StringFlag{Name: "url", Usage: "addresses of balancers or nodes, separated by commas", Value: "127.0.0.1:8080,127.0.0.1:8081", EnvVars: []string{"DENGINE_URL"}},
		&cli.StringFlag{Name: "certs", Usage: "directory with ca.crt, for TLS; the secret of a token is read from DENGINE_TOKEN", EnvVars: []string{"DENGINE_CERTS"}},
		&cli.DurationFlag{Name: "timeout", Usage: "how long to retry a request that fails", Value: 15 * time.Second},
	}, more...)
}

// newClient returns a client for the servers that the flags of a command name.
func newClient(c *cli.Context) (*client.Client, error) {
	return client.New(client.Config{
		URLs:    strings.Split(c.String("url"), ","),
		Certs:   c.String("certs"),
		Timeout: max(c.Duration("timeout"), time.Nanosecond), // for the client, 0 is the default
	})
}
