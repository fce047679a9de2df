package redis_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/redis"
)

const repoRoot = "../.."

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

// start starts a cluster with one Sentinel, which needs no time for an election.
func start(t *testing.T) *redis.Cluster {
	t.Helper()
	return startWithSentinels(t, 1)
}

func startWithSentinels(t *testing.T, n int) *redis.Cluster {
	t.Helper()
	if _, err := harness.LookPath("redis-server"); err != nil {
		harness.Skip(t, "redis-server is not in PATH; .ci/install installs it")
	}
	return redis.Start(t, repoRoot, n)
}

// A balancer is dengine-lb in front of a cluster whose servers were all up when it started.
type balancer struct {
	*harness.Process
	replicas string
}

func startBalancer(t *testing.T, c *redis.Cluster) balancer {
	t.Helper()
	process, replicas := c.StartBalancer(redis.Password)
	for _, server := range c.Servers {
		waitForState(t, process, server, "up", "")
	}
	return balancer{process, replicas}
}

// waitForState waits until /status shows server in a state, with a reason that contains the given text.
func waitForState(t *testing.T, balancer, server *harness.Process, state, reason string) {
	t.Helper()
	harness.Eventually(t, server.Name+" to be "+state, func() error {
		resp, err := harness.Do(http.DefaultClient, http.MethodGet, "http://"+balancer.Health+"/status", "")
		if err != nil {
			return err
		}
		var status lb.Status
		if err := json.Unmarshal([]byte(resp.Body), &status); err != nil {
			return err
		}

		if !slices.ContainsFunc(status.Backends, func(be lb.BackendStatus) bool {
			return be.HTTP == server.HTTP && be.State == state && strings.Contains(be.Reason, reason)
		}) {
			return fmt.Errorf("status is %s", resp.Body)
		}
		return nil
	})
}

func do(t *testing.T, addr, command string) string {
	t.Helper()
	reply, err := redis.Do(addr, command)
	if err != nil {
		t.Fatalf("%s: %v", command, err)
	}
	return reply
}

func serverAt(c *redis.Cluster, port string) *harness.Process {
	return c.Servers[slices.IndexFunc(c.Servers, func(p *harness.Process) bool { return strings.HasSuffix(p.HTTP, ":"+port) })]
}

// serversBehind opens several connections to addr, and returns the names of the servers that they reach.
func serversBehind(t *testing.T, c *redis.Cluster, addr string) string {
	t.Helper()
	var names []string
	for range 12 {
		_, port, _ := strings.Cut(do(t, addr, "CONFIG GET port"), "\n")
		names = append(names, serverAt(c, port).Name)
	}
	slices.Sort(names)
	return strings.Join(slices.Compact(names), " ")
}

func TestRestartedFormerPrimaryGetsNoClients(t *testing.T) {
	t.Parallel()
	c := start(t)
	b := startBalancer(t, c)
	old := c.Primary()
	if got := serversBehind(t, c, b.HTTP); got != old.Name {
		t.Fatalf("the primary's port leads to %s, want %s", got, old.Name)
	}

	old.Kill()
	promoted := serversBehind(t, c, b.HTTP) // the first connection waits for the failover
	do(t, b.HTTP, "SET colour blue")

	c.Sentinels[0].Kill() // so that the former primary keeps its role
	old.Start()
	waitForState(t, b.Process, old, "deposed", "")
	if got := serversBehind(t, c, b.HTTP); got != promoted {
		t.Errorf("the primary's port leads to %s, want %s", got, promoted)
	}
	if got := serversBehind(t, c, b.replicas); strings.Contains(got, old.Name) {
		t.Errorf("the replicas' port leads to %s, including the former primary", got)
	}

	c.Sentinels[0].Start()
	waitForState(t, b.Process, old, "up", "")
	if got := do(t, old.HTTP, "GET colour"); got != "blue" {
		t.Errorf("back in rotation, the former primary has %q, want blue", got)
	}
}

// Its role doesn't change and no replica can follow it, so only its command statistics show that Sentinel chose it.
func TestLastServerIsServedAfterRestartingAsPrimary(t *testing.T) {
	t.Parallel()
	c := start(t)
	b := startBalancer(t, c)
	last := c.Servers[1]
	c.SetReplicaOf(last, nil)

	for _, server := range slices.Backward(c.Servers) {
		server.Kill()
	}
	last.Start()

	if got := serversBehind(t, c, b.HTTP); got != last.Name { // the first connection waits for the failover
		t.Errorf("the primary's port leads to %s, want %s", got, last.Name)
	}
}

func TestLoadingReplicaGetsNoClients(t *testing.T) {
	t.Parallel()
	c := start(t)
	b := startBalancer(t, c)
	if got, want := serversBehind(t, c, b.replicas), "redis2 redis3"; got != want {
		t.Fatalf("the replicas' port leads to %s, want %s", got, want)
	}

	c.Sentinels[0].Kill() // on a busy machine, the script could cause a failover
	replica := c.Servers[1]
	do(t, b.HTTP, `EVAL "for i = 1, 5000 do redis.call('SET', i, string.rep('x', 1024)) end" 0`)
	harness.Until(t, "the keys to reach the replica", func() bool { return do(t, replica.HTTP, "DBSIZE") == "5000" })
	do(t, replica.HTTP, "CONFIG SET rdbcompression no")
	do(t, replica.HTTP, "SAVE")
	replica.Kill()
	replica.StartWith("--key-load-delay", "20000", "--loading-process-events-interval-bytes", "1024")

	waitForState(t, b.Process, replica, "down", "^loading:0")
	if got, want := serversBehind(t, c, b.replicas), "redis3"; got != want {
		t.Errorf("while redis2 is loading, the replicas' port leads to %s, want %s", got, want)
	}

	do(t, replica.HTTP, "CONFIG SET key-load-delay 0")
	waitForState(t, b.Process, replica, "up", "")
}

func TestConnectionsLeaveReplacedPrimary(t *testing.T) {
	t.Parallel()
	for name, replace := range map[string]func(*testing.T, *redis.Cluster){
		"switchover": func(t *testing.T, c *redis.Cluster) { do(t, c.Sentinels[0].HTTP, "SENTINEL FAILOVER "+redis.Group) },
		"freeze":     func(_ *testing.T, c *redis.Cluster) { c.Primary().Signal(syscall.SIGSTOP) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := start(t)
			b := startBalancer(t, c)
			old := c.Primary()
			conn, err := redis.Dial(b.HTTP, harness.WaitTimeout)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()

			replace(t, c)
			if _, err := conn.Read(make([]byte, 1)); os.IsTimeout(err) {
				t.Fatal("the connection to the former primary stayed open")
			}
			do(t, b.HTTP, "SET colour blue") // the new primary would reject this until it has a replica
			if got := serversBehind(t, c, b.HTTP); strings.Contains(got, old.Name) {
				t.Errorf("the primary's port leads to %s, including the former primary", got)
			}
		})
	}
}

func TestPrimaryWithoutReplicasStillServesReads(t *testing.T) {
	t.Parallel()
	c := start(t)
	do(t, c.Primary().HTTP, "SET colour blue")
	c.Servers[1].Kill()
	c.Servers[2].Kill()
	harness.Until(t, "the primary to miss its replicas", func() bool {
		return strings.Contains(do(t, c.Servers[0].HTTP, "INFO replication"), "min_slaves_good_slaves:0")
	})

	process, _ := c.StartBalancer(redis.Password)
	if got := do(t, process.HTTP, "GET colour"); got != "blue" {
		t.Errorf("GET colour = %q, want blue", got)
	}
}

func TestWrongPasswordIsExplained(t *testing.T) {
	t.Parallel()
	c := start(t)
	process, _ := c.StartBalancer("swordfish")

	waitForState(t, process, c.Servers[0], "down", "check the user and password")
	if log := process.Log(); strings.Contains(log, "swordfish") {
		t.Errorf("the log contains the password:\n%s", log)
	}
}

func TestPasswordWithSpacesAndQuotes(t *testing.T) {
	t.Parallel()
	const password = `it's a "pass\new" #word`
	c := start(t)
	c.Sentinels[0].Kill() // it would lose access, and fail over
	do(t, c.Servers[0].HTTP, fmt.Sprintf("CONFIG SET requirepass %q", password))

	guide, err := os.ReadFile(filepath.Join(repoRoot, redis.Guide))
	if err != nil {
		t.Fatal(err)
	}
	var escapes []string
	for _, m := range regexp.MustCompile("`(.)` as `([^`]+)`").FindAllStringSubmatch(string(guide), -1) {
		escapes = append(escapes, m[1], m[2])
	}

	process, _ := c.StartBalancer(strings.NewReplacer(escapes...).Replace(password))
	waitForState(t, process, c.Servers[0], "up", "")
}
