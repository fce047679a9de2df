package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/url"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
)

// etcd is a three-member etcd cluster. Each member runs this binary in a subprocess.
type etcd struct {
	members  []*harness.Process
	ctx      context.Context // used for all requests; cancelled at shutdown
	admin    *clientv3.Client
	leader   string // client address, as HOST:PORT
	follower string
}

// startEtcd starts a cluster and populates it with benchmark.Keys.
func startEtcd(t harness.T) *etcd {
	t.Helper()
	self := executable(t)
	const size = 3
	ctx, cancel := context.WithCancel(context.Background())
	e := &etcd{ctx: ctx}

	dir, ports := t.TempDir(), harness.FreePorts(t, 2*size)
	var initial []string
	for i := range size {
		initial = append(initial, fmt.Sprintf("etcd%d=http://%s", i+1, ports[size+i]))
	}

	for i := range size {
		name := fmt.Sprintf("etcd%d", i+1)
		p := harness.StartProcess(t, dir, self, []string{
			memberCommand, "--name", name, "--dir", filepath.Join(dir, name),
			"--client", ports[i], "--peer", ports[size+i], "--cluster", strings.Join(initial, ","),
		})
		p.Name, p.HTTP = name, ports[i]
		e.members = append(e.members, p)
	}
	t.Cleanup(cancel) // runs before the members are stopped, so that clients don't keep retrying

	e.admin = e.client(t, ports[:size]...)
	e.waitForLeader(t)
	harness.Eventually(t, "all keys in etcd", func() error { return e.fill(t) })
	e.waitForLeader(t)
	return e
}

func (e *etcd) pids() []int { return pids(e.members) }

// waitForLeader waits until all members report the same leader.
func (e *etcd) waitForLeader(t harness.T) {
	t.Helper()
	harness.Eventually(t, "etcd's members to agree on a leader", e.findLeader)
}

// findLeader updates e.leader and e.follower. It returns an error if the members do not agree on a
// leader.
func (e *etcd) findLeader() error {
	leader, follower := "", ""
	var term uint64
	for _, p := range e.members {
		ctx, cancel := context.WithTimeout(e.ctx, harness.WaitTimeout)
		s, err := e.admin.Status(ctx, p.HTTP)
		cancel()
		switch {
		case err != nil:
			return fmt.Errorf("%s: %w", p.Name, err)
		case s.Leader == 0 || (term != 0 && s.RaftTerm != term):
			return fmt.Errorf("%s: leader %x in term %d, others are in %d", p.Name, s.Leader, s.RaftTerm, term)
		case s.Leader == s.Header.MemberId:
			leader = p.HTTP
		default:
			follower = p.HTTP
		}
		term = s.RaftTerm
	}

	if leader == "" {
		return errors.New("no member is the leader")
	}
	e.leader, e.follower = leader, follower
	return nil
}

func (e *etcd) checkLeader(t harness.T) error {
	t.Helper()
	before := e.leader
	e.waitForLeader(t)
	if e.leader != before {
		return fmt.Errorf("etcd's leader changed from %s to %s", before, e.leader)
	}
	return nil
}

// client returns an etcd client that balances requests round robin across addresses.
func (e *etcd) client(t harness.T, addresses ...string) *clientv3.Client {
	t.Helper()
	c, err := clientv3.New(clientv3.Config{Endpoints: addresses, Logger: zap.NewNop(), Context: e.ctx})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() }) // always reports a cancelled context
	return c
}

// fill writes benchmark.Keys and waits for them to reach every member.
func (e *etcd) fill(t harness.T) error {
	t.Helper()
	for n := range benchmark.Keys {
		if _, err := e.admin.Put(e.ctx, benchmark.Keys[n], benchmark.Value); err != nil {
			return err
		}
	}

	for _, addr := range addresses(e.members) { // a linearizable read waits for all earlier writes
		if _, err := e.client(t, addr).Get(e.ctx, benchmark.Keys[0]); err != nil {
			return err
		}
	}
	return nil
}

// etcdClients is the number of HTTP/2 clients that share the load. Four use less CPU than one or
// many.
const etcdClients = 4

// read prepares a load of k.Connections concurrent reads.
func (e *etcd) read(t harness.T, k benchmark.Key, options ...clientv3.OpOption) measurement {
	t.Helper()
	servers := map[string][]string{atLeader: {e.leader}, atFollower: {e.follower}, atAll: addresses(e.members)}[k.Endpoint]
	return e.load(t, k, servers, func(c *clientv3.Client) error {
		r, err := c.Get(e.ctx, benchmark.RandomKey(), options...)
		if err != nil {
			return err
		}
		if len(r.Kvs) != 1 || len(r.Kvs[0].Value) != len(benchmark.Value) {
			return fmt.Errorf("etcd found %d keys", len(r.Kvs))
		}
		return nil
	})
}

// write prepares a load of k.Connections concurrent writes to the leader.
func (e *etcd) write(t harness.T, k benchmark.Key) measurement {
	t.Helper()
	return e.load(t, k, []string{e.leader}, func(c *clientv3.Client) error {
		_, err := c.Put(e.ctx, benchmark.RandomKey(), benchmark.Value)
		return err
	})
}

// load prepares a load that calls send for each request.
func (e *etcd) load(t harness.T, k benchmark.Key, servers []string, send func(*clientv3.Client) error) measurement {
	t.Helper()
	var clients []*clientv3.Client
	for range min(etcdClients, k.Connections) {
		clients = append(clients, e.client(t, servers...))
	}

	newClient := func(worker int) func() error {
		c := clients[worker%len(clients)]
		return func() error { return send(c) }
	}
	return measurement{k, benchmark.Clients(k.Connections, newClient), func() {
		for _, c := range clients {
			_ = c.Close() // always reports a cancelled context
		}
	}}
}

// memberCommand is the subcommand that runs an etcd member.
const memberCommand = "etcd-member"

// runMember runs an etcd member until it receives SIGTERM. Settings that have no flag keep etcd's
// defaults.
func runMember(args []string, stderr io.Writer) int {
	cfg := embed.NewConfig()
	var client, peer, advertised string
	f := flag.NewFlagSet(memberCommand, flag.ContinueOnError)
	f.SetOutput(stderr)
	f.StringVar(&cfg.Name, "name", "", "name of the member")
	f.StringVar(&cfg.Dir, "dir", "", "data directory")
	f.StringVar(&client, "client", "", "HOST:PORT for clients")
	f.StringVar(&peer, "peer", "", "HOST:PORT for the other members")
	f.StringVar(&advertised, "advertise-peer", "", "HOST:PORT to which the other members connect; empty: the same as --peer")
	f.StringVar(&cfg.InitialCluster, "cluster", "", "all members, in the format of etcd's --initial-cluster")
	f.StringVar(&cfg.LogLevel, "log-level", cfg.LogLevel, "lowest level that is logged")
	f.UintVar(&cfg.TickMs, "heartbeat-interval", cfg.TickMs, "time between two heartbeats, in milliseconds")
	f.UintVar(&cfg.ElectionMs, "election-timeout", cfg.ElectionMs, "time without a heartbeat before an election, in milliseconds")
	if err := f.Parse(args); err != nil {
		return 2
	}

	cfg.ListenClientUrls, cfg.AdvertiseClientUrls = httpURL(client), httpURL(client)
	cfg.ListenPeerUrls = httpURL(peer)
	cfg.AdvertisePeerUrls = httpURL(cmp.Or(advertised, peer))

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	if err := serveMember(ctx, cfg); err != nil {
		fmt.Fprintf(stderr, "%s %s: %v\n", memberCommand, cfg.Name, err)
		return 1
	}
	return 0
}

func serveMember(ctx context.Context, cfg *embed.Config) error {
	e, err := embed.StartEtcd(cfg)
	if err != nil {
		return err
	}
	defer e.Close()

	select {
	case <-ctx.Done():
		return nil
	case err := <-e.Err():
		return err
	}
}

// httpURL converts addr to the URL list that etcd's config expects, using plain HTTP.
func httpURL(addr string) []url.URL { return []url.URL{{Scheme: "http", Host: addr}} }
