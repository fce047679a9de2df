package main

import (
	"fmt"
	"os"
	"strings"
	"time"
)

// A scenario disrupts a cluster while it is under load. No write may be lost or duplicated, and all
// pods must become ready again.
type scenario struct {
	name        string
	prepare     func(*cluster) // optional; runs before the load starts
	run         func(*cluster)
	allowErrors bool // failed requests are allowed because the majority is temporarily lost
	secure      bool // enable TLS and tokens
}

var scenarios = []scenario{
	{name: "leader", run: deleteLeader},
	{name: "restart-nodes", run: restartNodes},
	{name: "restart-balancers", run: restartBalancers},
	{name: "volume", run: deleteLeaderVolume},
	{name: "scale", run: growAndShrink},
	{name: "dns", run: killLeaderWithoutDNS},
	{name: "all-nodes", run: deleteAllNodes, allowErrors: true},
	{name: "restore", prepare: restore, run: deleteLeader},
	{name: "tls", prepare: checkSecurity, run: forceReconnects, secure: true},
}

func deleteLeader(c *cluster) { c.kubectl("delete", "pod", c.leader()) }

func restartNodes(c *cluster) {
	c.kubectl("rollout", "status", "statefulset/dengine", "--timeout", "1m")
	c.kubectl("rollout", "restart", "statefulset/dengine")
}

// restartBalancers does three rolling restarts, since only a few connections arrive during the
// critical window of each one.
func restartBalancers(c *cluster) {
	for range 3 {
		old := strings.Fields(c.kubectl("get", "pods", "--selector", "component=lb", "--output", "name"))
		c.kubectl("rollout", "restart", "deployment/dengine-lb")
		c.kubectl(append([]string{"wait", "--for", "delete", "--timeout", waitTimeout.String()}, old...)...)
	}
}

// deleteLeaderVolume deletes the leader's pod along with its volume.
func deleteLeaderVolume(c *cluster) {
	leader := c.leader()
	c.kubectl("delete", "pvc/data-"+leader, "pod/"+leader)
}

// growAndShrink scales from three nodes to five and back, removing the leader in the process.
func growAndShrink(c *cluster) {
	c.kubectl("scale", "statefulset/dengine", "--replicas", "5")
	c.waitUntilReady()
	c.must(c.nodeCommand("", "transfer", "dengine-4"))
	c.waitForProgress()
	c.must(c.nodeCommand("", "remove", "dengine-4"))
	c.must(c.nodeCommand("", "remove", "dengine-3"))
	c.kubectl("scale", "statefulset/dengine", "--replicas", "3")
	c.kubectl("delete", "pvc", "data-dengine-3", "data-dengine-4")
}

// killLeaderWithoutDNS checks that writes resume after a failover while DNS is down.
func killLeaderWithoutDNS(c *cluster) {
	const outage = 35 * time.Second // long enough for typical DNS caches to expire before the kill
	leader := c.leader()

	// Restore DNS even if we fail or are interrupted. This means that the command may run twice.
	c.p.Cleanup(func() {
		if _, err := runScript("", nil, c.options.startDNS); err != nil {
			fmt.Fprintf(os.Stderr, "start DNS by hand: %v\n", err)
		}
	})
	c.shell(c.options.stopDNS)
	for deadline := time.Now().Add(outage); time.Now().Before(deadline); {
		c.waitForProgress()
	}

	if c.options.kill == "" {
		c.p.Logf("without KILL, the leader gets SIGTERM first, and may transfer its leadership")
		c.kubectl("delete", "pod", leader, "--force", "--grace-period", "0")
	} else {
		c.shell(c.options.kill, "NAMESPACE="+c.namespace, "POD="+leader)
		c.kubectl("wait", "pod/"+leader, "--for", "jsonpath={.status.containerStatuses[0].restartCount}=1",
			"--timeout", waitTimeout.String())
	}

	c.waitForProgress()
	c.shell(c.options.startDNS)
}

func deleteAllNodes(c *cluster) { c.kubectl("delete", "pods", "--selector", "component=node") }

// restore takes a backup and restores it as described in docs/operating/kubernetes.md.
func restore(c *cluster) {
	kv := func(args ...string) (string, error) {
		return c.nodeCommand("", append([]string{"kv", "--url", "dengine:8080"}, args...)...)
	}
	c.must(kv("put", "colour", "saved"))
	backup := c.must(c.nodeCommand("", "backup"))
	c.must(kv("put", "colour", "later"))

	start := time.Now()
	c.kubectl("delete", "pvc,pods", "--selector", "app=dengine")
	c.waitFor("the new pod dengine-0", func() error {
		_, err := c.nodeCommand("", "members")
		return err
	})
	c.must(c.nodeCommand(backup, "restore", "--supersede"))
	c.waitUntilReady()

	if value := strings.TrimSpace(c.must(kv("get", "colour", "--timeout", "1m"))); value != "saved" {
		c.p.Errorf("value after the restore = %q, want %q", value, "saved")
	}
	c.p.Logf("restored after %v", time.Since(start).Round(time.Second))
}

// plaintextPod is the manifest for a pod that writes a key over HTTP, with a valid token. A node's pod
// cannot do that, because its environment turns on TLS. The label admits it to the nodes' ports.
const plaintextPod = `
apiVersion: v1
kind: Pod
metadata: {name: plaintext, labels: {app: dengine}}
spec:
  restartPolicy: Never
  enableServiceLinks: false
  securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: client
      image: %q
      command: [dengine-node, kv, put, colour, blue, "--url=http://%s"]
      env: [{name: DENGINE_TOKEN, value: %q}]
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
`

// checkSecurity checks that balancers and nodes reject clients that don't use TLS or have no token.
func checkSecurity(c *cluster) {
	for _, addr := range []string{"dengine:8080", "dengine-0.dengine-nodes:8081"} {
		c.create(plaintextPod, c.options.image, addr, c.token)
		c.waitFor("the plaintext client to exit", func() error {
			if phase := c.get("pod/plaintext", ".status.phase"); phase != "Succeeded" && phase != "Failed" {
				return fmt.Errorf("its phase is %s", phase)
			}
			return nil
		})

		if out, want := c.kubectl("logs", "plaintext"), "this port accepts only HTTPS"; !strings.Contains(out, want) {
			c.p.Errorf("a plaintext write to %s printed %q, want it to contain %q", addr, out, want)
		}
		c.kubectl("delete", "pod", "plaintext")
	}

	_, err := c.nodeCommand("", "kv", "put", "colour", "blue", "--url", "dengine:8080", "--certs", "/certs")
	if !strings.Contains(fmt.Sprint(err), "token") {
		c.p.Errorf("a write without a token: error = %v, want it to mention the token", err)
	}

	c.must(c.nodeCommand("", "doctor"))
}

// forceReconnects forces new connections of every kind: to a balancer, to an existing member and to
// a joining node.
func forceReconnects(c *cluster) {
	c.kubectl("rollout", "restart", "deployment/dengine-lb")
	c.kubectl("scale", "statefulset/dengine", "--replicas", "4")
	c.waitUntilReady()
	deleteLeader(c)
}
