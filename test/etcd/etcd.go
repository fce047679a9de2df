// Package etcd runs etcd behind dengine-lb, using the commands in
// docs/guides/etcd-balancer.md. It is shared by their test and their benchmark.
package etcd

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

// Newest is where .ci/run builds the version of etcd that bench/compare requires, relative to the
// repository's root.
const Newest = "bin/etcd-newest/etcd"

// A Cluster is a set of etcd members with default timeouts that require client certificates.
type Cluster struct {
	Members []*harness.Process // HTTP is the client address
	// CA is the path of the CA's certificate. ClientCert and ClientKey are those of a key pair that
	// the members accept.
	CA, ClientCert, ClientKey string
	// Client presents that key pair, and opens a connection for each request.
	Client *http.Client

	t            harness.T
	program, dir string
	peers        []string // NAME=URL
}

// Start starts three members of the installed etcd and waits for them to elect a leader.
func Start(t harness.T) *Cluster {
	t.Helper()
	program, err := harness.LookPath("etcd")
	if err != nil {
		t.Fatal(err)
	}
	return StartProgram(t, program, 3)
}

// StartProgram is like Start, but takes the absolute path of etcd and the number of members.
func StartProgram(t harness.T, program string, size int) *Cluster {
	t.Helper()
	c := &Cluster{t: t, program: program, dir: t.TempDir()}
	c.issueCerts(c.dir)

	for range size {
		c.addPeer()
	}
	for range size {
		c.startMember("new")
	}

	c.Leader()
	return c
}

// addPeer chooses the name and peer URL of another member, and returns the URL.
func (c *Cluster) addPeer() string {
	url := "http://" + harness.FreePorts(c.t, 1)[0]
	c.peers = append(c.peers, fmt.Sprintf("etcd%d=%s", len(c.peers)+1, url))
	return url
}

// startMember starts the first peer that is not in Members yet. state is "new" or "existing".
func (c *Cluster) startMember(state string) *harness.Process {
	c.t.Helper()
	name, peerURL, _ := strings.Cut(c.peers[len(c.Members)], "=")
	addr := harness.FreePorts(c.t, 1)[0]
	p := harness.StartProcess(c.t, c.dir, c.program, []string{
		"--name", name, "--initial-cluster", strings.Join(c.peers, ","), "--initial-cluster-state", state,
		"--listen-peer-urls", peerURL, "--initial-advertise-peer-urls", peerURL,
		"--listen-client-urls", "https://" + addr, "--advertise-client-urls", "https://" + addr,
		"--cert-file", "member/node.crt", "--key-file", "member/node.key", "--client-cert-auth", "--trusted-ca-file", c.CA,
	}, "ETCD_UNSUPPORTED_ARCH="+runtime.GOARCH)
	c.t.Cleanup(p.Kill) // on SIGTERM, the last leader would spend seconds trying to hand over

	p.Name, p.HTTP = name, addr
	c.Members = append(c.Members, p)
	return p
}

// AddLearner adds a member as a learner, and waits until it follows the leader.
func (c *Cluster) AddLearner() *harness.Process {
	c.t.Helper()
	request := fmt.Sprintf(`{"peerURLs": [%q], "isLearner": true}`, c.addPeer())
	harness.Eventually(c.t, "etcd to add a learner", func() error { // it refuses during its first 5 s
		resp, err := harness.Do(c.Client, http.MethodPost, "https://"+c.Leader().HTTP+"/v3/cluster/member/add", request)
		if err == nil && resp.Status != http.StatusOK {
			return errors.New(resp.Body)
		}
		return err
	})

	learner := c.startMember("existing")
	c.Leader()
	return learner
}

// issueCerts writes one certificate for the members and one for clients to dir.
func (c *Cluster) issueCerts(dir string) {
	c.t.Helper()
	_, err := certs.Issue(dir, time.Now(), false, certs.Host{Kind: certs.Node, Name: "member"}, certs.Host{Kind: certs.Balancer, Name: "client"})
	if err != nil {
		c.t.Fatal(err)
	}
	c.CA = filepath.Join(dir, "ca.crt")
	c.ClientCert, c.ClientKey = filepath.Join(dir, "client/lb.crt"), filepath.Join(dir, "client/lb.key")

	store, err := certs.Open(filepath.Join(dir, "client"), certs.Balancer, time.Now, zap.NewNop())
	if err != nil {
		c.t.Fatal(err)
	}
	c.Client = &http.Client{
		Timeout:   5 * time.Second,
		Transport: &http.Transport{TLSClientConfig: store.Client(certs.Node, "member"), DisableKeepAlives: true},
	}
}

// Leader waits until every member has a leader and exactly one claims to be it, and returns that one.
func (c *Cluster) Leader() (leader *harness.Process) {
	c.t.Helper()
	harness.Eventually(c.t, "etcd's members to agree on a leader", func() error {
		leaders := 0
		for _, p := range c.Members {
			resp, err := harness.Do(c.Client, http.MethodGet, "https://"+p.HTTP+"/metrics", "")
			if err != nil {
				return err
			}
			if !strings.Contains(resp.Body, "\netcd_server_has_leader 1") {
				return errors.New(p.Name + " has no leader")
			}
			if strings.Contains(resp.Body, "\netcd_server_is_leader 1") {
				leader = p
				leaders++
			}
		}

		if leaders != 1 {
			return fmt.Errorf("%d members claim to be the leader", leaders)
		}
		return nil
	})
	return leader
}

// A Recipe identifies one of the guide's commands.
type Recipe struct {
	start    string // how the command starts
	identity string // the name of the client certificate in the certs directory
}

// TCP returns the recipe that forwards connections.
func TCP() Recipe { return Recipe{"dengine-lb --tcp --listen :2379", "health"} }

// Gateway returns the recipe that forwards requests to the JSON gateway.
func Gateway() Recipe { return Recipe{"dengine-lb --certs certs --tls off", "backend"} }

// StartBalancer follows a recipe from the guide in the repository at root, changing only the addresses.
// The result's HTTP field is the balancer's client address, and Health is its admin address.
func (c *Cluster) StartBalancer(root string, recipe Recipe) *harness.Process {
	c.t.Helper()
	guide, err := os.ReadFile(filepath.Join(root, "docs/guides/etcd-balancer.md"))
	if err != nil {
		c.t.Fatal(err)
	}
	command := string(regexp.MustCompile(regexp.QuoteMeta(recipe.start) + "[^`]*").Find(guide))
	if command == "" {
		c.t.Fatalf("the guide has no command that starts with %q", recipe.start)
	}

	ports := harness.FreePorts(c.t, 2)
	command = strings.Replace(command, "--listen :2379", "", 1)
	for _, p := range c.Members {
		command = strings.ReplaceAll(command, p.Name+":2379", p.HTTP)
	}

	dir := c.t.TempDir()
	err = errors.Join(
		os.Mkdir(filepath.Join(dir, "certs"), 0o700),
		os.Symlink(c.CA, filepath.Join(dir, "certs/ca.crt")),
		os.Symlink(c.ClientCert, filepath.Join(dir, "certs", recipe.identity+".crt")),
		os.Symlink(c.ClientKey, filepath.Join(dir, "certs", recipe.identity+".key")),
	)
	if err != nil {
		c.t.Fatal(err)
	}

	p := harness.StartProcess(c.t, dir, "/bin/sh", []string{"-c", "exec " + command},
		"PATH="+harness.Programs(c.t), "DENGINE_LB_LISTEN="+ports[0], "DENGINE_LB_ADMIN_LISTEN="+ports[1])
	p.Name, p.HTTP, p.Health = "dengine-lb", ports[0], ports[1]
	harness.WaitForPort(c.t, p.Name, p.Health)
	return p
}
