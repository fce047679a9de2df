package main

import (
	"fmt"
	"os"
	"strings"
	"time"
)

// scenario is something that happens to a cluster under load. No write may be lost or repeated, and
// all pods must become ready again.
type scenario struct {
	name     string
	prepare  func(*cluster) // runs before the load; may be nil
	run      func(*cluster)
	mayFail  bool // requests may fail, because no majority runs for a while
	isSecure bool // with TLS and tokens
}

var scenarios = []scenario{
	{name: "leader", run: deleteLeader},
	{name: "restart-nodes", run: restartNodes},
	{name: "restart-balancers", run: restartBalancers},
	{name: "volume", run: loseVolume},
	{name: "scale", run: growAndShrink},
	{name: "dns", run: killLeaderWithoutDNS},
	{name: "all-nodes", run: deleteAllNodes, mayFail: true},
	{name: "restore", prepare: restore, run: deleteLeader},
	{name: "tls", prepare: checkProtection, run: disturbAll, isSecure: true},
}

func deleteLeader(c *cluster) { c.kubectl("delete", "pod", c.leader()) }

func restartNodes(c *cluster) { c.kubectl("rollout", "restart", "statefulset/dengine") }

// restartBalancers does so three times, because only a few connections arrive at the critical time.
func restartBalancers(c *cluster) {
	for range 3 {
		old := strings.Fields(c.kubectl("get", "pods", "--selector", "component=lb", "--output", "name"))
		c.kubectl("rollout", "restart", "deployment/dengine-lb")
		c.kubectl(append([]string{"wait", "--for", "delete", "--timeout", patience.String()}, old...)...)
	}
}

// loseVolume deletes the leader's pod with its volume.
func loseVolume(c *cluster) {
	leader := c.leader()
	c.kubectl("delete", "pvc/data-"+leader, "pod/"+leader)
}

// growAndShrink goes from three nodes to five and back. One of the nodes that leave is the leader.
func growAndShrink(c *cluster) {
	c.kubectl("scale", "statefulset/dengine", "--replicas", "5")
	c.awaitReady()
	c.must(c.node("", "transfer", "dengine-4"))
	c.awaitProgress()
	c.must(c.node("", "remove", "dengine-4"))
	c.must(c.node("", "remove", "dengine-3"))
	c.kubectl("scale", "statefulset/dengine", "--replicas", "3")
	c.kubectl("delete", "pvc", "data-dengine-3", "data-dengine-4")
}

// killLeaderWithoutDNS requires that writes go on before DNS is back.
func killLeaderWithoutDNS(c *cluster) {
	const outage = 35 * time.Second // before the kill; longer than answers of DNS are usually kept
	leader := c.leader()
	c.p.Cleanup(func() { // also after a failure or an interrupt, so the command may run twice
		if _, err := execute("", nil, c.options.startDNS); err != nil {
			fmt.Fprintf(os.Stderr, "start DNS by hand: %v\n", err)
		}
	})
	c.shell(c.options.stopDNS)
	for end := time.Now().Add(outage); time.Now().Before(end); {
		c.awaitProgress()
	}
	if c.options.kill == "" {
		c.p.Logf("without KILL, the leader gets SIGTERM first, and may transfer its leadership")
		c.kubectl("delete", "pod", leader, "--force", "--grace-period", "0")
	} else {
		c.shell(c.options.kill, "NAMESPACE="+c.namespace, "POD="+leader)
		c.kubectl("wait", "pod/"+leader, "--for", "jsonpath={.status.containerStatuses[0].restartCount}=1", "--timeout", patience.String())
	}
	c.awaitProgress()
	c.shell(c.options.startDNS)
}

func deleteAllNodes(c *cluster) { c.kubectl("delete", "pods", "--selector", "component=node") }

// restore follows docs/operating/kubernetes.md.
func restore(c *cluster) {
	kv := func(args ...string) (string, error) {
		return c.node("", append([]string{"kv", "--url", "dengine:8080"}, args...)...)
	}
	c.must(kv("put", "colour", "saved"))
	backup := c.must(c.node("", "backup"))
	c.must(kv("put", "colour", "later"))

	began := time.Now()
	c.kubectl("patch", "configmap/dengine", "--patch", `{"data": {"DENGINE_INITIAL_CLUSTER_STATE": "existing"}}`)
	c.kubectl("delete", "pvc,pods", "--selector", "app=dengine")
	c.await("the new pod dengine-0", func() error {
		_, err := c.node("", "members")
		return err
	})
	c.must(c.node(backup, "restore"))
	c.awaitReady()
	if value := strings.TrimSpace(c.must(kv("get", "colour", "--timeout", "1m"))); value != "saved" {
		c.p.Errorf("value after the restore = %q, want %q", value, "saved")
	}
	c.p.Logf("restored after %v", time.Since(began).Round(time.Second))
}

// checkProtection requires that balancers and nodes reject clients without TLS or without a token.
func checkProtection(c *cluster) {
	for _, tc := range []struct{ args, want string }{
		{"--url dengine:8080", "https"},
		{"--url 127.0.0.1:8081", "https"},
		{"--url dengine:8080 --certs /certs", "token"},
	} {
		_, err := c.node("", strings.Fields("kv put colour blue "+tc.args)...)
		if err == nil || !strings.Contains(err.Error(), tc.want) {
			c.p.Errorf("a write with %s: error = %v, want one about %s", tc.args, err, tc.want)
		}
	}
	c.must(c.node("", "doctor"))
}

// disturbAll makes each kind of connection anew: to a balancer, to a member, and to a node that joins.
func disturbAll(c *cluster) {
	c.kubectl("rollout", "restart", "deployment/dengine-lb")
	c.kubectl("scale", "statefulset/dengine", "--replicas", "4")
	c.awaitReady()
	deleteLeader(c)
}
