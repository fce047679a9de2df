package harness

import (
	"path/filepath"
	"time"

	"go.uber.org/zap"

	"github.com/dengine/dengine/internal/security/certs"
)

// enableTLS issues a certificate for each process and configures the process to use it.
func (c *Cluster) enableTLS(dir string) {
	c.T.Helper()
	var hosts []certs.Host
	for _, p := range c.All() {
		kind, prefix := certs.Node, "DENGINE_"
		if p == c.LB {
			kind, prefix = certs.Balancer, "DENGINE_LB_"
		}
		hosts = append(hosts, certs.Host{Kind: kind, Name: p.Name})
		p.Setenv(prefix+"CERTS="+filepath.Join(dir, p.Name), prefix+"TLS="+string(certs.Both))
	}

	if _, err := certs.Issue(dir, time.Now(), false, hosts...); err != nil {
		c.T.Fatal(err)
	}
	c.Certs = dir

	store, err := certs.Open(filepath.Join(dir, c.Nodes[0].Name), certs.Node, time.Now, zap.NewNop())
	if err != nil {
		c.T.Fatal(err)
	}
	c.store = store
	c.TLS = c.store.HostClient("localhost")
}

// RotateCerts reissues all certificates as if "dengine-node certs" had been run at the given time.
// Running processes pick them up within 10 seconds.
func (c *Cluster) RotateCerts(now time.Time, newCA bool) {
	c.T.Helper()
	if _, err := certs.Issue(c.Certs, now, newCA); err != nil {
		c.T.Fatal(err)
	}
	if err := c.store.Reload(); err != nil {
		c.T.Fatal(err)
	}
}
