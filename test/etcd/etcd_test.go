package etcd_test

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/etcd"
	"github.com/dengine/dengine/test/harness"
)

const repoRoot = "../.."

func TestMain(m *testing.M) {
	code := m.Run()
	harness.Cleanup()
	os.Exit(code)
}

// forEachVersion runs test in parallel with the installed etcd and with the newest one.
func forEachVersion(t *testing.T, test func(t *testing.T, program string)) {
	t.Helper()
	newest, err := filepath.Abs(filepath.Join(repoRoot, etcd.Newest))
	if err != nil {
		t.Fatal(err)
	}

	for version, name := range map[string]string{"installed": "etcd", "newest": newest} {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			if _, err := harness.LookPath("etcdctl"); err != nil {
				harness.Skip(t, "etcdctl is not in PATH; .ci/install installs it")
			}
			program, err := harness.LookPath(name)
			if err != nil {
				harness.Skip(t, name, "is missing; .ci/run provides it")
			}
			test(t, program)
		})
	}
}

// waitForStatus waits until the balancer's status satisfies ok.
func waitForStatus(t *testing.T, balancer *harness.Process, what string, ok func(lb.Status) bool) {
	t.Helper()
	harness.Eventually(t, what, func() error {
		resp, err := harness.Do(http.DefaultClient, http.MethodGet, "http://"+balancer.Health+"/status", "")
		if err != nil {
			return err
		}
		var status lb.Status
		if err := json.Unmarshal([]byte(resp.Body), &status); err != nil {
			return err
		}
		if !ok(status) {
			return fmt.Errorf("status is %s", resp.Body)
		}
		return nil
	})
}

// findLeader returns etcd's leader once the balancer knows it.
func findLeader(t *testing.T, c *etcd.Cluster, balancer *harness.Process) *harness.Process {
	t.Helper()
	leader := c.Leader()
	waitForStatus(t, balancer, "the balancer to find the leader", func(s lb.Status) bool { return strings.HasSuffix(s.Leader, leader.HTTP) })
	return leader
}

// etcdctl returns a command that connects to addr with a client certificate.
func etcdctl(t *testing.T, c *etcd.Cluster, addr string, args ...string) *exec.Cmd {
	timeout := harness.WaitTimeout.String()
	flags := []string{"--cert", c.ClientCert, "--key", c.ClientKey, "--dial-timeout", timeout, "--command-timeout", timeout}
	cmd := exec.CommandContext(t.Context(), "etcdctl", append(flags, args...)...)
	cmd.Env = []string{"ETCDCTL_API=3", "ETCDCTL_ENDPOINTS=https://" + addr, "ETCDCTL_CACERT=" + c.CA}
	return cmd
}

func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v: %s", cmd.Args, err, out)
	}
	return string(out)
}

// post sends a request to the JSON gateway and returns the response's body.
func post(t *testing.T, balancer *harness.Process, path string, request map[string][]byte) []byte {
	t.Helper()
	body, _ := json.Marshal(request) // cannot fail
	resp, err := harness.Do(&http.Client{Timeout: harness.WaitTimeout}, http.MethodPost, "http://"+balancer.HTTP+path, string(body))
	if err != nil {
		t.Fatal(err)
	}
	if resp.Status != http.StatusOK {
		t.Fatalf("POST %s %s: status = %d, want 200; body: %s", path, body, resp.Status, resp.Body)
	}
	return []byte(resp.Body)
}

// throughFailovers calls check with a healthy cluster, right after killing the leader, while a leader
// with an open watch is stopping, and after another member has replaced a frozen one.
func throughFailovers(t *testing.T, c *etcd.Cluster, balancer *harness.Process, check func(when string)) {
	t.Helper()
	leader := findLeader(t, c, balancer)
	check("healthy")

	leader.Kill()
	check("killed")
	leader.Start()

	leader = findLeader(t, c, balancer)
	openWatch(t, c, leader)
	leader.Signal(syscall.SIGTERM)
	harness.Until(t, "the leader to close its port", func() bool {
		conn, err := net.Dial("tcp", leader.HTTP)
		return err != nil || conn.Close() != nil
	})
	check("stopping")
	if strings.Contains(t.Name(), "newest") && strings.Contains(leader.RunLog(), "leadership transfer starting") {
		t.Error("the write waited for the stopping leader to hand over")
	}
	leader.Wait()
	leader.Start()

	leader = findLeader(t, c, balancer)
	leader.Signal(syscall.SIGSTOP)
	waitForStatus(t, balancer, "another leader", func(s lb.Status) bool { return !strings.HasSuffix(s.Leader, leader.HTTP) })
	check("frozen")
}

// openWatch opens a watch on a member for the rest of the test.
func openWatch(t *testing.T, c *etcd.Cluster, member *harness.Process) {
	t.Helper()
	var events harness.Buffer
	watch := etcdctl(t, c, member.HTTP, "watch", "--rev", "1", "--prefix", "")
	watch.Stdout = &events
	if err := watch.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = watch.Wait() }) // it is killed when the test ends
	harness.Until(t, "the watch to start", func() bool { return events.String() != "" })
}

func TestClientsKeepGRPCAndTheirCertificates(t *testing.T) {
	t.Parallel()
	forEachVersion(t, func(t *testing.T, program string) {
		c := etcd.StartProgram(t, program, 3)
		balancer := c.StartBalancer(repoRoot, etcd.TCP())
		throughFailovers(t, c, balancer, func(when string) { output(t, etcdctl(t, c, balancer.HTTP, "put", "key/"+when, when)) })

		anonymous := etcdctl(t, c, balancer.HTTP)
		anonymous.Args = []string{"etcdctl", "put", "key/anonymous", "anonymous", "--command-timeout", "1s"}
		if out, err := anonymous.CombinedOutput(); err == nil {
			t.Errorf("a client without a certificate could write: %s", out)
		}
		got := output(t, etcdctl(t, c, balancer.HTTP, "get", "--prefix", "key/", "--print-value-only"))
		if want := "frozen\nhealthy\nkilled\nstopping\n"; got != want {
			t.Errorf("values = %q, want %q", got, want)
		}
	})
}

func TestGatewayHoldsRequestsDuringElections(t *testing.T) {
	t.Parallel()
	forEachVersion(t, func(t *testing.T, program string) {
		c := etcd.StartProgram(t, program, 3)
		balancer := c.StartBalancer(repoRoot, etcd.Gateway())

		throughFailovers(t, c, balancer, func(when string) {
			post(t, balancer, "/v3/kv/put", map[string][]byte{"key": []byte(when), "value": []byte("x")})

			var page struct{ Kvs []struct{ Version string } }
			if err := json.Unmarshal(post(t, balancer, "/v3/kv/range", map[string][]byte{"key": []byte(when)}), &page); err != nil {
				t.Fatal(err)
			}
			if len(page.Kvs) != 1 || page.Kvs[0].Version != "1" {
				t.Errorf("%s: read %+v, want a key that was written once", when, page.Kvs)
			}
		})
	})
}

func TestLearnerGetsNoClients(t *testing.T) {
	t.Parallel()
	forEachVersion(t, func(t *testing.T, program string) {
		c := etcd.StartProgram(t, program, 2)
		c.AddLearner()
		gateway := c.StartBalancer(repoRoot, etcd.Gateway())

		for _, balancer := range []*harness.Process{c.StartBalancer(repoRoot, etcd.TCP()), gateway} {
			waitForStatus(t, balancer, "only the learner to be down", func(s lb.Status) bool {
				return s.Backends[0].Ready && s.Backends[1].Ready && strings.Contains(s.Backends[2].Reason, "is_learner")
			})
		}
		for range 10 {
			post(t, gateway, "/v3/kv/range", map[string][]byte{"key": []byte("a")})
		}
	})
}
