package node_test

import (
	"context"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/internal/program/buildinfo"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
)

// appEnv is the environment variable that makes the test binary call node.Main instead of running
// tests. Its value is the name of an extra flag to define.
const programEnv = "NODE_TEST_PROGRAM"

func TestMain(m *testing.M) {
	if name := os.Getenv(programEnv); name != "" {
		pageSize := flag.Int("page-size", 20, "items on a page")
		secret := flag.String("mail_password", "", "")
		flag.Bool("v", false, "")
		var admins []string
		flag.Func(name, "", func(s string) error { admins = append(admins, s); return nil })
		node.Main(func(*node.Node) {
			fmt.Println(*pageSize, *secret, admins)
			os.Exit(0)
		})
	}

	os.Exit(harness.Test(m))
}

// runApp runs the test binary as an application and returns its combined output.
func runProgram(t *testing.T, env []string, args ...string) (output string, err error) {
	cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
	cmd.Env = append(append(os.Environ(), programEnv+"=site.admin", "GORACE=atexit_sleep_ms=0"), env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func TestFlagsOfAProgramAreSettings(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "node.toml")
	settings := fmt.Sprintf("id = 'n1'\ndata_dir = %q\nraft_listen = %[2]q\ninitial_cluster = 'id=n1,raft=%[2]s'\n",
		filepath.Join(t.TempDir(), "n1"), harness.FreePorts(t, 1)[0])
	settings += "page_size = 5\nmail_password = 'hunter2'\n'site.admin' = ['ada', 'bob']\n"
	if err := os.WriteFile(file, []byte(settings), 0o600); err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		env, args, want string
		fails           bool
	}{
		{want: "5 hunter2 [ada bob]\n"},
		{env: "DENGINE_PAGE_SIZE=6 DENGINE_SITE_ADMIN=eve", want: "6 hunter2 [eve]\n"},
		{env: "DENGINE_PAGE_SIZE=6", args: "-v --page-size 7", want: "7 hunter2 [ada bob]\n"},
		{env: "DENGINE_PAGE_SIZE=many", want: "environment DENGINE_PAGE_SIZE: page_size: ", fails: true},
		{args: "--check", want: "# mail_password = (not shown) # " + file + "\n"},
		{args: "--help", want: "items on a page"},
		{args: "--version", want: " on dengine " + buildinfo.Version()},
		{
			env:   programEnv + "=data_dir",
			want:  "--data_dir and --data-dir would both use the environment variable DENGINE_DATA_DIR",
			fails: true,
		},
	} {
		out, err := runProgram(t, strings.Fields(c.env), append(strings.Fields(c.args), "--config", file)...)
		what := fmt.Sprintf("env %q, args %q", c.env, c.args)
		if (err != nil) != c.fails {
			t.Errorf("%s: error = %v, want error: %t", what, err, c.fails)
		}
		if !strings.Contains(out, c.want) {
			t.Errorf("%s: output = %q, want it to contain %q", what, out, c.want)
		}
		if strings.Contains(out, "hunter2") && !strings.Contains(c.want, "hunter2") {
			t.Errorf("%s: output leaks the password: %q", what, out)
		}
	}
}

func TestHelpAfterAnOperand(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]string{"kv put --help": "--ttl", "lock job -h": "--wait", "remove n1 --help": "--at"} {
		out, err := runProgram(t, nil, strings.Fields(args)...)
		if err != nil {
			t.Errorf("%s: %v", args, err)
		}
		if !strings.Contains(out, want) {
			t.Errorf("%s: output = %q, want help that mentions %s", args, out, want)
		}
	}
}

// The owner of a data directory can run kv and doctor, even if the nodes only have Raft ports and
// require tokens from clients.
func TestCommandsAtADataDirectory(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	tokens := filepath.Join(root, "tokens")
	if err := os.WriteFile(tokens, []byte("- - route:/\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	var members []node.Member
	for i, addr := range harness.FreePorts(t, 3) {
		members = append(members, node.Member{ID: fmt.Sprint("n", i+1), Raft: addr})
	}
	var nodes []*node.Node
	for _, m := range members {
		n, err := node.Open(node.Config{ID: m.ID, DataDir: filepath.Join(root, m.ID), InitialCluster: members, Tokens: tokens}, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close()
		nodes = append(nodes, n)
	}

	for i, n := range nodes { // covers at least two followers
		get(t, n, "a")
		if out, err := runProgram(t, nil, "kv", "--at", filepath.Join(root, n.Name()), "put", n.Name(), "v"); err != nil {
			t.Errorf("kv put at %s: %v: %s", n.Name(), err, out)
		}
		if got := get(t, nodes[(i+1)%3], n.Name()); got != "v" {
			t.Errorf("after kv put at %s, value on another node = %q, want v", n.Name(), got)
		}
	}

	dir := filepath.Join(root, "n1")
	if out, err := runProgram(t, nil, "kv", "list", "--at", dir); out != "n1\tv\nn2\tv\nn3\tv\n" {
		t.Errorf("kv list = %q, %v; want keys n1, n2 and n3", out, err)
	}

	socket := filepath.Join(dir, admin.KVSocket)
	if info, err := os.Stat(socket); err != nil {
		t.Errorf("stat socket: %v", err)
	} else if got := info.Mode().Perm(); got != 0o600 {
		t.Errorf("socket mode = %#o, want 0600", got)
	}

	harness.Eventually(t, "doctor to report the leader and the application version", func() error {
		out, _ := runProgram(t, nil, "doctor", "--at", dir) // ignore the exit status, since a busy machine can cause findings
		if !strings.Contains(out, "(no health port): n2 and n3\naddresses  all") || !strings.Contains(out, " on dengine ") {
			return fmt.Errorf("output = %q", out)
		}
		return nil
	})

	nodes[0].Close()
	if _, err := os.Stat(socket); err == nil {
		t.Error("socket still exists after Close")
	}
	out, err := runProgram(t, nil, "kv", "list", "--at", dir)
	if err == nil {
		t.Error("kv list succeeded after Close, want an error")
	}
	if want := "no node is running"; !strings.Contains(out, want) {
		t.Errorf("kv list after Close printed %q, want it to contain %q", out, want)
	}
}

func TestProfilesAreForAdmins(t *testing.T) {
	t.Parallel()
	var lines string
	secrets := make(map[string]string)
	for _, right := range []string{"admin", "route:/"} {
		line, secret, err := access.New(right[:5], right)
		if err != nil {
			t.Fatal(err)
		}
		lines += line + "\n"
		secrets[right] = "Authorization: Bearer " + secret
	}

	cfg := node.Config{
		DataDir:     filepath.Join(t.TempDir(), "n1"),
		Tokens:      filepath.Join(t.TempDir(), "tokens"),
		AdminListen: harness.FreePorts(t, 1)[0],
	}
	if err := os.WriteFile(cfg.Tokens, []byte(lines), 0o600); err != nil {
		t.Fatal(err)
	}
	alone(t, cfg, nil)

	url := "http://" + cfg.AdminListen + "/profile/"
	socket := &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return admin.Dial(ctx, cfg.DataDir, admin.Socket)
	}}}
	const gzipMagic = "\x1f\x8b"

	var cpu sync.WaitGroup
	cpu.Go(func() {
		a, err := harness.Ask(socket, "GET", url+"cpu", "")
		if err != nil {
			t.Errorf("CPU profile over the socket: %v", err)
			return
		}
		wantStatus(t, "CPU profile over the socket", a, 200)
		if !strings.HasPrefix(a.Body, gzipMagic) {
			t.Errorf("CPU profile = %.40q, want gzip data", a.Body)
		}
	})
	defer cpu.Wait()

	for _, c := range []struct {
		name, right string
		status      int
		body        string
	}{
		{"heap", "admin", 200, gzipMagic},
		{"heap", "route:/", 403, ""},
		{"colour", "admin", 400, "goroutine"},
	} {
		a := ask(t, "GET", url+c.name, secrets[c.right])
		what := fmt.Sprintf("%s profile with permission %s", c.name, c.right)
		wantStatus(t, what, a, c.status)
		wantBodyContains(t, what, a, c.body)
	}

	req, _ := http.NewRequest("GET", "/debug/pprof/", nil)
	if _, pattern := http.DefaultServeMux.Handler(req); pattern != "" {
		t.Errorf("http.DefaultServeMux serves %q, want no pprof handlers", pattern)
	}
}

func TestOpenWithCluster(t *testing.T) {
	t.Parallel()
	host := fmt.Sprintf("127.52.%d.%d", os.Getpid()>>8&0xff, 1+os.Getpid()%250) // unique to this test process
	harness.RequireAddress(t, host)
	n, err := node.Open(node.Config{Cluster: host, DataDir: filepath.Join(t.TempDir(), "data")}, counter)
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	get(t, n, "a")

	wantBody(t, "POST on the standard HTTP port", ask(t, "POST", "http://"+host+":8081/count"), "1")
	metrics := ask(t, "GET", "http://"+host+":10001/metrics")
	wantBodyContains(t, "metrics on the standard health port", metrics, `program_version="`+buildinfo.Program()+`"`)

	if _, err := node.Open(node.Config{Cluster: "n1:9081"}, nil); err == nil || !strings.HasPrefix(err.Error(), "cluster: ") {
		t.Errorf("Open with a port in Cluster = %v, want an error about the cluster setting", err)
	}
}
