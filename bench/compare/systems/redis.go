package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/redis"
)

// redisCluster is three servers of the installed Redis, and a Sentinel.
type redisCluster struct {
	*redis.Cluster
	t      harness.T
	fronts []proxy
}

func startRedis(t harness.T) cluster {
	t.Helper()
	c := &redisCluster{Cluster: redis.Start(t, ".", 1), t: t}
	balancer, _ := c.StartBalancer(redis.Password)

	vars := map[string]any{"Servers": serversOf(c.Servers), "Password": redis.Password, "Group": redis.Group, "Sentinel": c.Sentinels[0].HTTP}
	c.fronts = []proxy{
		{ours, balancer.HTTP},
		startHAProxy(t, "HAProxy, asking the servers", "redis.cfg", vars),
		startHAProxy(t, "HAProxy, asking Sentinel too", "redis-sentinel.cfg", vars),
	}
	return c
}

func (c *redisCluster) proxies() []proxy { return c.fronts }
func (c *redisCluster) version() string  { return version(c.t, "redis-server", "--version") }

func (c *redisCluster) prepare(name string) event {
	primary := c.namedPrimary()
	replicas := slices.DeleteFunc(slices.Clone(c.Servers), func(p *harness.Process) bool { return p == primary })
	for _, p := range replicas { // Sentinel would take 10 s or more to demote a former primary
		c.do(p, "REPLICAOF "+strings.Replace(primary.HTTP, ":", " ", 1))
		c.do(p, "CONFIG REWRITE")
	}
	c.waitForReplicas(primary)
	c.Primary() // waits until Sentinel could promote either replica

	switch name {
	case switchover:
		return event{begin: func() {
			c.do(c.Sentinels[0], "SENTINEL FAILOVER "+redis.Group)
			harness.Until(c.t, "a new primary", func() bool { return c.namedPrimary() != primary })
		}}
	case addMember:
		replicas[0].Kill()
		c.RemoveData(replicas[0])
		return event{begin: func() {
			replicas[0].Start()
			c.waitForReplicas(primary)
		}}
	case restart:
		return event{begin: func() {
			primary.Stop()
			primary.Start()
		}}
	case quickRestart: // a replica comes back as an empty primary, usually between two checks
		c.SetReplicaOf(replicas[0], nil)
		c.RemoveData(replicas[0])
		return event{begin: func() {
			replicas[0].Kill()
			replicas[0].Start()
			harness.WaitForPort(c.t, replicas[0].Name, replicas[0].HTTP)
		}}
	case kill:
		return event{begin: primary.Kill, end: primary.Start}
	default:
		return freezeProcess(primary)
	}
}

// namedPrimary returns the server that Sentinel names as the primary, even in the middle of a failover.
func (c *redisCluster) namedPrimary() *harness.Process {
	c.t.Helper()
	addr := strings.Replace(c.do(c.Sentinels[0], "SENTINEL GET-MASTER-ADDR-BY-NAME "+redis.Group), "\n", ":", 1)
	return c.Servers[slices.IndexFunc(c.Servers, func(p *harness.Process) bool { return p.HTTP == addr })]
}

func (c *redisCluster) waitForReplicas(primary *harness.Process) {
	c.t.Helper()
	harness.Until(c.t, "two replicas", func() bool { return strings.Count(c.do(primary, "INFO replication"), "state=online") == 2 })
}

// do sends a command to a server or to Sentinel until it succeeds, and returns the reply.
func (c *redisCluster) do(p *harness.Process, command string) (reply string) {
	c.t.Helper()
	harness.Eventually(c.t, p.Name+" to accept "+command, func() (err error) {
		reply, err = redis.Do(p.HTTP, command)
		return err
	})
	return reply
}

func (c *redisCluster) connect(_ context.Context, addr string) (session, error) {
	conn, err := redis.Dial(addr, harness.WaitTimeout)
	return session{
		write: func(_ context.Context, id int64) error { return errorOf(conn.Do(fmt.Sprint("SADD ids ", id))) },
		close: func() { _ = conn.Close() },
	}, err
}

func (c *redisCluster) stored() (ids []int64) {
	for text := range strings.FieldsSeq(c.do(c.namedPrimary(), "SMEMBERS ids")) {
		id, _ := strconv.ParseInt(text, 10, 64) // a bad one counts as lost
		ids = append(ids, id)
	}
	return ids
}
