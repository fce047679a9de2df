package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
)

// TestMain runs the tests. If dengine-up has started the test program, it is the program of this package instead, with the addresses
// that dengine-up has chosen.
func TestMain(m *testing.M) {
	all := os.Getenv("DENGINE_INITIAL_CLUSTER")
	if all == "" {
		os.Exit(harness.Test(m))
	}
	members = nil
	for one := range strings.SplitSeq(all, ";") {
		var m node.Member
		if _, err := fmt.Sscanf(strings.ReplaceAll(one, ",", " "), "id=%s raft=%s http=%s health=%s", &m.ID, &m.Raft, &m.HTTP, &m.Health); err != nil {
			panic(err)
		}
		members = append(members, m)
	}
	main()
}

// dengine-up runs the program as README.md describes, and a job survives the death of the leader.
func TestUnderDengineUp(t *testing.T) {
	t.Parallel()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir, offset := t.TempDir(), harness.FreeOffset(t, 9, 8080, 9080, 10000)
	up := func(args ...string) error {
		cmd := exec.Command(filepath.Join(harness.Programs(t), "dengine-up"), append([]string{"--port-offset", strconv.Itoa(offset)}, args...)...)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%q: %w\n%s", args, err, out)
		}
		return nil
	}
	if err := up("--detach", "--node-cmd", self+" {id} {health}"); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := up("down"); err != nil {
			t.Error(err)
		}
	}()
	url := fmt.Sprintf("http://127.0.0.1:%d/jobs", 8080+offset)
	if status, body := post(t, url, "wash up", ""); status != http.StatusCreated {
		t.Fatalf("add a job: %d %s", status, body)
	}
	harness.Eventually(t, "the death of a leader", func() error { return up("kill", "leader") }) // on a busy machine, there may be none for a moment
	if status, job := post(t, url+"/next", "", ""); status != http.StatusOK || job != "wash up" {
		t.Errorf("take the job: %d %s", status, job)
	}
	for command, reason := range map[string]string{"add": "add needs dengine nodes whose data directory is {dir}", "load": "does not serve /kv"} {
		if err := up(command); err == nil || !strings.Contains(err.Error(), reason) {
			t.Errorf("%s: %v", command, err)
		}
	}
}

// Each job is given out once, although many clients take jobs, every job is added twice, and the first leader stops meanwhile.
func TestQueue(t *testing.T) {
	t.Parallel()
	ports := harness.FreePorts(t, 9)
	var members []node.Member
	balance := lb.DefaultConfig()
	balance.Listen, balance.Admin, balance.Backends = "127.0.0.1:0", "127.0.0.1:0", nil
	for i := range 3 {
		m := node.Member{ID: fmt.Sprint("n", i+1), Raft: ports[3*i], HTTP: ports[3*i+1], Health: ports[3*i+2]}
		members = append(members, m)
		balance.Backends = append(balance.Backends, lb.Backend{ID: m.ID, HTTP: m.HTTP, Health: m.Health})
	}
	dir := t.TempDir()
	servers := make(map[string]*server)
	for _, m := range members {
		s, err := open(dir, m.ID, m.Health, members)
		if err != nil {
			t.Fatal(err)
		}
		servers[m.ID] = s
		t.Cleanup(func() { _ = s.close() }) // the test itself closes one of them
	}
	url := start(t, balance)

	const jobs = 60
	add := func() {
		for i := range jobs {
			if status, body := post(t, url+"/jobs", fmt.Sprint("job ", i), fmt.Sprint("key ", i)); status != http.StatusCreated {
				t.Errorf("job %d: %d %s", i, status, body)
			}
		}
	}
	add() // the balancer holds the first requests until there is a leader
	var mu sync.Mutex
	taken, unknown := make(map[string]int), 0
	var workers sync.WaitGroup
	for range 6 {
		workers.Go(func() {
			for {
				status, job := post(t, url+"/jobs/next", "", "")
				mu.Lock()
				switch status {
				case http.StatusOK:
					taken[job]++
				case http.StatusBadGateway, http.StatusGatewayTimeout: // the leader stopped before it could send the outcome
					unknown++
				case http.StatusNoContent:
					mu.Unlock()
					return
				default: // the balancer sends requests with the outcome not-applied again
					t.Errorf("%d %s", status, job)
					mu.Unlock()
					return
				}
				mu.Unlock()
			}
		})
	}
	if err := servers[servers["n1"].node.Report().Leader.ID].close(); err != nil {
		t.Error(err)
	}
	add() // like a client that got no response from the first leader
	workers.Wait()
	for job, times := range taken {
		if times != 1 {
			t.Errorf("%q was given out %d times", job, times)
		}
	}
	if len(taken)+unknown < jobs {
		t.Errorf("%d of %d jobs were given out, and the outcome of %d requests is unknown", len(taken), jobs, unknown)
	}
}

// start starts a balancer, which runs until the end of the test.
func start(t *testing.T, cfg lb.Config) (url string) {
	t.Helper()
	b, err := lb.New(cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- b.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	return "http://" + b.Addr()
}

func post(t *testing.T, url, body, key string) (status int, answer string) {
	r, err := http.NewRequest(http.MethodPost, url, strings.NewReader(body))
	if err != nil {
		t.Error(err)
		return 0, ""
	}
	if key != "" {
		r.Header.Set("Idempotency-Key", key)
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Error(err)
		return 0, ""
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Error(err)
	}
	return resp.StatusCode, string(b)
}
