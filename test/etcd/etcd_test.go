package etcd_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/dengine/dengine/test/etcd"
	"github.com/dengine/dengine/test/harness"
)

const repoRoot = "../.."

func TestMain(m *testing.M) {
	code := m.Run()
	harness.Cleanup()
	os.Exit(code)
}

func start(t *testing.T) *etcd.Cluster {
	t.Helper()
	for _, program := range []string{"etcd", "etcdctl"} {
		if _, err := harness.LookPath(program); err != nil {
			harness.Skip(t, program, "is not in PATH; .ci/install installs it")
		}
	}
	return etcd.Start(t)
}

// waitForLeader waits until the address of the balancer's leader satisfies ok.
func waitForLeader(t *testing.T, lb *harness.Process, ok func(addr string) bool) {
	t.Helper()
	harness.Eventually(t, "the balancer's leader", func() error {
		resp, err := harness.Do(http.DefaultClient, http.MethodGet, "http://"+lb.Health+"/status", "")
		if err != nil {
			return err
		}
		var status struct{ Leader string }
		if err := json.Unmarshal([]byte(resp.Body), &status); err != nil {
			return err
		}
		if !ok(strings.TrimPrefix(status.Leader, "https://")) {
			return fmt.Errorf("status is %s", resp.Body)
		}
		return nil
	})
}

// throughFailovers calls check with a healthy cluster, right after killing the leader, and after
// another member has replaced a frozen one.
func throughFailovers(t *testing.T, c *etcd.Cluster, lb *harness.Process, check func(when string)) {
	t.Helper()
	findLeader := func() *harness.Process {
		leader := c.Leader()
		waitForLeader(t, lb, func(addr string) bool { return addr == leader.HTTP })
		return leader
	}

	leader := findLeader()
	check("healthy")

	leader.Kill()
	check("killed")
	leader.Start()

	leader = findLeader()
	leader.Signal(syscall.SIGSTOP)
	waitForLeader(t, lb, func(addr string) bool { return addr != leader.HTTP })
	check("frozen")
}

func TestClientsKeepGRPCAndTheirCertificates(t *testing.T) {
	t.Parallel()
	c := start(t)
	lb := c.StartBalancer(repoRoot, etcd.TCP())
	etcdctl := func(args ...string) (string, error) {
		cmd := exec.CommandContext(t.Context(), "etcdctl", args...)
		cmd.Env = []string{"ETCDCTL_API=3", "ETCDCTL_ENDPOINTS=https://" + lb.HTTP, "ETCDCTL_CACERT=" + c.CA}
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	withCert := func(args ...string) string {
		t.Helper()
		timeout := harness.WaitTimeout.String()
		out, err := etcdctl(append(args, "--cert", c.ClientCert, "--key", c.ClientKey, "--dial-timeout", timeout, "--command-timeout", timeout)...)
		if err != nil {
			t.Fatalf("etcdctl %v: %v: %s", args, err, out)
		}
		return out
	}

	throughFailovers(t, c, lb, func(when string) { withCert("put", "key/"+when, when) })

	if out, err := etcdctl("put", "key/anonymous", "anonymous", "--command-timeout", "1s"); err == nil {
		t.Errorf("a client without a certificate could write: %s", out)
	}
	if got, want := withCert("get", "--prefix", "key/", "--print-value-only"), "frozen\nhealthy\nkilled\n"; got != want {
		t.Errorf("values = %q, want %q", got, want)
	}
}

func TestGatewayHoldsRequestsDuringElections(t *testing.T) {
	t.Parallel()
	c := start(t)
	lb := c.StartBalancer(repoRoot, etcd.Gateway())
	client := &http.Client{Timeout: harness.WaitTimeout}
	post := func(path string, request map[string][]byte) []byte {
		t.Helper()
		body, _ := json.Marshal(request) // cannot fail
		resp, err := harness.Do(client, http.MethodPost, "http://"+lb.HTTP+path, string(body))
		if err != nil {
			t.Fatal(err)
		}
		if resp.Status != http.StatusOK {
			t.Fatalf("POST %s %s: status = %d, want 200; body: %s", path, body, resp.Status, resp.Body)
		}
		return []byte(resp.Body)
	}

	throughFailovers(t, c, lb, func(when string) {
		post("/v3/kv/put", map[string][]byte{"key": []byte(when), "value": []byte("x")})

		var page struct{ Kvs []struct{ Version string } }
		if err := json.Unmarshal(post("/v3/kv/range", map[string][]byte{"key": []byte(when)}), &page); err != nil {
			t.Fatal(err)
		}
		if len(page.Kvs) != 1 || page.Kvs[0].Version != "1" {
			t.Errorf("%s: read %+v, want a key that was written once", when, page.Kvs)
		}
	})
}
