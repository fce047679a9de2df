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
const appEnv = "NODE_TEST_PROGRAM"

func TestMain(m *testing.M) {
	if name := os.Getenv(appEnv); name != "" {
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
func runApp(t *testing.T, env []string, args ...string) (output string, err error) {
	cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
	cmd.Env = append(append(os.Environ(), appEnv+"=site.admin", "GORACE=atexit_sleep_ms=0"), env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func TestAppFlagsCanBeSetInFileOrEnvironment(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "node.toml")
	settings := fmt.Sprintf("id = 'n1'\ndata_dir = %q\nraft_listen = %[2]q\ninitial_cluster = 'id=n1,raft=%[2]s'\n",
		filepath.Join(t.TempDir(), "n1"), harness.FreePorts(t, 1)[0])
	settings += "page_size = 5\nmail_password = 'hunter2'\n'site.admin' = ['ada', 'bob']\n"
	if err := os.WriteFile(file, []byte(settings), 0o600); err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct {
		env, args, want string
		wantErr         bool
	}{
		{want: "5 hunter2 [ada bob]\n"},
		{env: "DENGINE_PAGE_SIZE=6 DENGINE_SITE_ADMIN=eve", want: "6 hunter2 [eve]\n"},
		{env: "DENGINE_PAGE_SIZE=6", args: "-v --page-size 7", want: "7 hunter2 [ada bob]\n"},
		{env: "DENGINE_PAGE_SIZE=many", want: "environment DENGINE_PAGE_SIZE: page_size: ", wantErr: true},
		{args: "--check", want: "# mail_password = (not shown) # " + file + "\n"},
		{args: "--help", want: "items on a page"},
		{args: "--version", want: " on dengine " + buildinfo.Version()},
		{
			env:     appEnv + "=data_dir",
			want:    "--data_dir and --data-dir would both use the environment variable DENGINE_DATA_DIR",
			wantErr: true,
		},
	} {
		out, err := runApp(t, strings.Fields(tt.env), append(strings.Fields(tt.args), "--config", file)...)
		what := fmt.Sprintf("env %q, args %q", tt.env, tt.args)
		if (err != nil) != tt.wantErr {
			t.Errorf("%s: error = %v, want error: %t", what, err, tt.wantErr)
		}
		if !strings.Contains(out, tt.want) {
			t.Errorf("%s: output = %q, want it to contain %q", what, out, tt.want)
		}
		if strings.Contains(out, "hunter2") && !strings.Contains(tt.want, "hunter2") {
			t.Errorf("%s: output leaks the password: %q", what, out)
		}
	}
}

func TestHelpFlagWorksAfterPositionalArgument(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]string{"kv put --help": "--ttl", "lock job -h": "--wait", "remove n1 --help": "--at"} {
		out, err := runApp(t, nil, strings.Fields(args)...)
		// After an operand, the flag could be a script's data, so the command must not succeed.
		if wantErr := args != "kv put --help"; (err != nil) != wantErr {
			t.Errorf("%s: error = %v, want error: %t", args, err, wantErr)
		}
		if !strings.Contains(out, want) {
			t.Errorf("%s: output = %q, want help that mentions %s", args, out, want)
		}
	}
}

// The owner of a data directory can run kv and doctor, even if the nodes only have Raft ports and
// require tokens from clients.
func TestCLIReachesNodeThroughUnixSockets(t *testing.T) {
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
		n, err := node.Open(node.Config{ID: m.ID, DataDir: filepath.Join(root, m.ID), InitialCluster: members, InitialClusterState: "new", Tokens: tokens}, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close()
		nodes = append(nodes, n)
	}

	for i, n := range nodes { // covers at least two followers
		get(t, n, "a")
		if out, err := runApp(t, nil, "kv", "--at", filepath.Join(root, n.Name()), "put", n.Name(), "v"); err != nil {
			t.Errorf("`kv put` on node %s failed: %v: %s", n.Name(), err, out)
		}
		if got := get(t, nodes[(i+1)%3], n.Name()); got != "v" {
			t.Errorf("after `kv put` on node %s, the value on another node = %q, want v", n.Name(), got)
		}
	}

	dir := filepath.Join(root, "n1")
	if out, err := runApp(t, nil, "kv", "list", "--at", dir); out != "n1\tv\nn2\tv\nn3\tv\n" {
		t.Errorf("kv list = %q, %v; want keys n1, n2 and n3", out, err)
	}

	socket := filepath.Join(dir, admin.KVSocket)
	if info, err := os.Stat(socket); err != nil {
		t.Errorf("stat socket: %v", err)
	} else if got := info.Mode().Perm(); got != 0o600 {
		t.Errorf("socket mode = %#o, want 0600", got)
	}

	harness.Eventually(t, "doctor to report the leader and the application version", func() error {
		out, _ := runApp(t, nil, "doctor", "--at", dir) // ignore the exit status, since a busy machine can cause findings
		if !strings.Contains(out, "health port): n2 and n3\naddresses  not checked: n2 and n3") || !strings.Contains(out, " on dengine ") {
			return fmt.Errorf("output = %q", out)
		}
		return nil
	})

	nodes[0].Close()
	if _, err := os.Stat(socket); err == nil {
		t.Error("socket still exists after Close")
	}
	out, err := runApp(t, nil, "kv", "list", "--at", dir)
	if err == nil {
		t.Error("`kv list` succeeded on a closed node, want an error")
	}
	if want := "no node is running"; !strings.Contains(out, want) {
		t.Errorf("`kv list` on a closed node printed %q, want it to contain %q", out, want)
	}
}

func TestProfilingRequiresAdminPermission(t *testing.T) {
	t.Parallel()
	var lines string
	secrets := make(map[string]string)
	for _, permission := range []string{"admin", "route:/"} {
		line, secret, err := access.New(permission[:5], permission)
		if err != nil {
			t.Fatal(err)
		}
		lines += line + "\n"
		secrets[permission] = "Authorization: Bearer " + secret
	}

	cfg := node.Config{
		DataDir:     filepath.Join(t.TempDir(), "n1"),
		Tokens:      filepath.Join(t.TempDir(), "tokens"),
		AdminListen: harness.FreePorts(t, 1)[0],
	}
	if err := os.WriteFile(cfg.Tokens, []byte(lines), 0o600); err != nil {
		t.Fatal(err)
	}
	startNode(t, cfg, nil)

	url := "http://" + cfg.AdminListen + "/profile/"
	socketClient := &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return admin.Dial(ctx, cfg.DataDir, admin.Socket)
	}}}
	const gzipMagic = "\x1f\x8b"

	var wg sync.WaitGroup
	wg.Go(func() {
		resp, err := harness.Do(socketClient, "GET", url+"cpu", "")
		if err != nil {
			t.Errorf("CPU profile over the socket: %v", err)
			return
		}
		wantStatus(t, "CPU profile over the socket", resp, 200)
		if !strings.HasPrefix(resp.Body, gzipMagic) {
			t.Errorf("CPU profile = %.40q, want gzip data", resp.Body)
		}
	})
	defer wg.Wait()

	for _, tt := range []struct {
		name, permission string
		status           int
		body             string
	}{
		{"heap", "admin", 200, gzipMagic},
		{"heap", "route:/", 403, ""},
		{"colour", "admin", 400, "goroutine"},
	} {
		resp := send(t, "GET", url+tt.name, secrets[tt.permission])
		what := fmt.Sprintf("%s profile with permission %s", tt.name, tt.permission)
		wantStatus(t, what, resp, tt.status)
		wantBodyContains(t, what, resp, tt.body)
	}

	req, _ := http.NewRequest("GET", "/debug/pprof/", nil)
	if _, pattern := http.DefaultServeMux.Handler(req); pattern != "" {
		t.Errorf("http.DefaultServeMux has a handler for %q, want no pprof handlers", pattern)
	}
}

func TestNodeUsesDefaultPortsIfOnlyHostIsGiven(t *testing.T) {
	t.Parallel()
	host := fmt.Sprintf("127.52.%d.%d", os.Getpid()>>8&0xff, 1+os.Getpid()%250) // unique to this test process
	harness.RequireAddress(t, host)
	n, err := node.Open(node.Config{Cluster: host, DataDir: filepath.Join(t.TempDir(), "data")}, setupCounter)
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	get(t, n, "a")

	wantBody(t, "POST on the standard HTTP port", send(t, "POST", "http://"+host+":8081/count"), "1")
	metrics := send(t, "GET", "http://"+host+":10001/metrics")
	wantBodyContains(t, "metrics on the standard health port", metrics, `program_version="`+buildinfo.AppVersion()+`"`)

	if _, err := node.Open(node.Config{Cluster: "n1:9081"}, nil); err == nil || !strings.HasPrefix(err.Error(), "cluster: ") {
		t.Errorf("Open with a port number in Config.Cluster returned %v, want an error about the cluster setting", err)
	}
}

// Unlike with /kv, it is up to the application whether its responses may be cached.
func TestApplicationReadsGetNoDefaultCacheControl(t *testing.T) {
	t.Parallel()
	_, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("GET /a", func(*node.Tx, http.ResponseWriter, *http.Request) {})
	})

	resp := send(t, "GET", url+"/a")
	wantStatus(t, "GET", resp, 200)
	wantHeader(t, "GET", resp, "Cache-Control", "")
}
