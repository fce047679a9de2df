package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/dengine/dengine/test/etcd"
	"github.com/dengine/dengine/test/harness"
)

const etcdPrefix = "id/"

// etcdCluster is three members of the etcd version that this module requires, with clients that use gRPC.
type etcdCluster struct {
	*etcd.Cluster
	t      harness.T
	fronts []proxy
	admin  *clientv3.Client // connected to the leader that prepare found
}

// gatewayCluster is an etcdCluster whose clients use the JSON gateway.
type gatewayCluster struct{ *etcdCluster }

func startEtcdForGRPC(t harness.T) cluster { return startEtcd(t, etcd.TCP(), "tcp") }
func startEtcdForJSON(t harness.T) cluster {
	return gatewayCluster{startEtcd(t, etcd.Gateway(), "http")}
}

func startEtcd(t harness.T, recipe etcd.Recipe, haproxyMode string) *etcdCluster {
	t.Helper()
	program, err := filepath.Abs(etcd.Newest)
	if err != nil {
		t.Fatal(err)
	}
	c := &etcdCluster{Cluster: etcd.StartProgram(t, program, 3), t: t}

	vars := map[string]any{"Servers": serversOf(c.Members), "Mode": haproxyMode, "CA": c.CA, "Cert": c.ClientCert}
	c.fronts = []proxy{
		{ours, c.StartBalancer(".", recipe).HTTP},
		startHAProxy(t, "HAProxy, to the leader", "etcd-leader.cfg", vars),
		startHAProxy(t, "HAProxy, to any member", "etcd-any.cfg", vars),
	}
	return c
}

func (c *etcdCluster) proxies() []proxy { return c.fronts }
func (c *etcdCluster) version() string  { return version(c.t, etcd.Newest, "--version") }

func (c *etcdCluster) prepare(name string) event {
	leader := c.connectToLeader()
	follower := c.Members[(slices.Index(c.Members, leader)+1)%len(c.Members)]
	c.admin.Watch(c.admin.Ctx(), "idle") // makes the leader slow to stop, wherever the clients are

	id := c.member(follower).ID
	moveLeader := func() {
		c.retry("move the leader", func(ctx context.Context) error { return errorOf(c.admin.MoveLeader(ctx, id)) })
	}
	restartLeader := func() {
		leader.Stop()
		c.startMember(leader)
	}

	switch name {
	case switchover:
		return event{begin: moveLeader}
	case addMember:
		peerURLs := c.remove(follower)
		return event{begin: func() { c.add(follower, peerURLs) }}
	case restart:
		return event{begin: restartLeader}
	case movedRestart:
		return event{begin: func() {
			moveLeader()
			time.Sleep(time.Second) // as the guide says
			restartLeader()
		}}
	case kill:
		return event{begin: leader.Kill, end: func() { c.startMember(leader) }}
	default:
		return freezeProcess(leader)
	}
}

func freezeProcess(p *harness.Process) event {
	return event{begin: func() { p.Signal(syscall.SIGSTOP) }, end: func() { p.Signal(syscall.SIGCONT) }}
}

func (c *etcdCluster) startMember(p *harness.Process, flags ...string) {
	p.StartWith(flags...)
	c.Leader()
}

// connectToLeader points c.admin at the leader, which it returns.
func (c *etcdCluster) connectToLeader() *harness.Process {
	c.t.Helper()
	if c.admin != nil {
		_ = c.admin.Close()
	}

	leader := c.Leader()
	admin, err := c.newClient(leader.HTTP)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = admin.Close() })
	c.admin = admin
	return leader
}

func (c *etcdCluster) member(p *harness.Process) *etcdserverpb.Member {
	c.t.Helper()
	var list *clientv3.MemberListResponse
	c.retry("list the members", func(ctx context.Context) (err error) {
		list, err = c.admin.MemberList(ctx)
		return err
	})
	return list.Members[slices.IndexFunc(list.Members, func(m *etcdserverpb.Member) bool { return m.Name == p.Name })]
}

// remove removes a follower and its data, and returns its peer URLs.
func (c *etcdCluster) remove(p *harness.Process) []string {
	c.t.Helper()
	m := c.member(p)
	c.retry("remove "+p.Name, func(ctx context.Context) error { return errorOf(c.admin.MemberRemove(ctx, m.ID)) })
	p.Kill()
	if err := os.RemoveAll(filepath.Join(filepath.Dir(c.CA), p.Name+".etcd")); err != nil {
		c.t.Fatal(err)
	}
	return m.PeerURLs
}

// add adds a member as etcd recommends: it is a learner until it has caught up.
func (c *etcdCluster) add(p *harness.Process, peerURLs []string) {
	c.t.Helper()
	var added *clientv3.MemberAddResponse
	c.retry("add "+p.Name, func(ctx context.Context) (err error) {
		added, err = c.admin.MemberAddAsLearner(ctx, peerURLs)
		return err
	})
	c.startMember(p, "--initial-cluster-state", "existing")

	time.Sleep(time.Second) // long enough for the proxies to see a learner
	c.retry("promote "+p.Name, func(ctx context.Context) error { return errorOf(c.admin.MemberPromote(ctx, added.Member.ID)) })
}

// retry calls f until it succeeds. etcd rejects changes of membership for 5 s after a member has connected.
func (c *etcdCluster) retry(what string, f func(context.Context) error) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), harness.WaitTimeout)
	defer cancel()
	harness.Eventually(c.t, "etcd to "+what, func() error { return f(ctx) })
}

func errorOf[V any](_ V, err error) error { return err }

func (c *etcdCluster) newClient(addr string) (*clientv3.Client, error) {
	tlsConfig, err := transport.TLSInfo{TrustedCAFile: c.CA, CertFile: c.ClientCert, KeyFile: c.ClientKey, ServerName: "member"}.ClientConfig()
	if err != nil {
		return nil, err
	}

	// By default, the client would wait for a second or more before it reconnects.
	reconnect := grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: thinkTime, Multiplier: 1, MaxDelay: thinkTime},
		MinConnectTimeout: harness.WaitTimeout,
	}
	return clientv3.New(clientv3.Config{
		Endpoints: []string{"https://" + addr}, TLS: tlsConfig, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(reconnect)},
	})
}

// connect returns etcd's own client, with a watch open. It waits for a connection instead of failing.
func (c *etcdCluster) connect(ctx context.Context, addr string) (session, error) {
	client, err := c.newClient(addr)
	if err != nil {
		return session{}, err
	}
	client.Watch(ctx, "idle")

	return session{
		write: func(ctx context.Context, id int64) error {
			return errorOf(client.Put(ctx, fmt.Sprint(etcdPrefix, id), ""))
		},
		close: func() { _ = client.Close() },
	}, nil
}

func (gatewayCluster) connect(_ context.Context, addr string) (session, error) {
	client := &http.Client{Timeout: harness.WaitTimeout, Transport: &http.Transport{}}
	return session{
		write: func(_ context.Context, id int64) error {
			body, _ := json.Marshal(map[string][]byte{"key": fmt.Append(nil, etcdPrefix, id)}) // cannot fail
			resp, err := harness.Do(client, http.MethodPost, "http://"+addr+"/v3/kv/put", string(body))
			if err == nil && resp.Status != http.StatusOK {
				return fmt.Errorf("status %d: %.100s", resp.Status, resp.Body)
			}
			return err
		},
		close: client.CloseIdleConnections,
	}, nil
}

func (c *etcdCluster) stored() (ids []int64) {
	c.t.Helper()
	c.connectToLeader()
	var resp *clientv3.GetResponse
	c.retry("list the keys", func(ctx context.Context) (err error) {
		resp, err = c.admin.Get(ctx, etcdPrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
		return err
	})

	for _, kv := range resp.Kvs {
		id, _ := strconv.ParseInt(strings.TrimPrefix(string(kv.Key), etcdPrefix), 10, 64) // a bad one counts as lost
		ids = append(ids, id)
	}
	return ids
}
