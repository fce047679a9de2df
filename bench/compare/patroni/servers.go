package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"text/template"

	"github.com/jackc/pgx/v5"

	"github.com/dengine/dengine/test/harness"
)

// A server is a simulated host running PostgreSQL under Patroni.
type server struct {
	name, ip string
	noReads  bool             // it has the tag noloadbalance, so its /replica never passes
	host     *harness.Process // killing this process kills everything on the host
}

const (
	postgresPort = ":5432"
	patroniPort  = ":8008" // REST API, also used for health checks
	etcdAddr     = "10.0.0.9:2379"
)

var patroniConfig = template.Must(template.New("patroni").Parse(`
scope: demo
name: {{.Name}}
restapi: {listen: "{{.IP}}:8008", connect_address: "{{.IP}}:8008"}
tags: {noloadbalance: {{.NoReads}}}
etcd3: {host: "{{.Etcd}}"}
bootstrap:
  dcs: {postgresql: {use_pg_rewind: true, parameters: {max_connections: 50, shared_buffers: 32MB}}}
  initdb: [{encoding: UTF8}, data-checksums]
postgresql:
  listen: {{.IP}}:5432
  connect_address: {{.IP}}:5432
  bin_dir: {{.Programs}}
  data_dir: {{.Dir}}/data
  pgpass: {{.Dir}}/pgpass
  parameters: {unix_socket_directories: {{.Dir}}, dynamic_shared_memory_type: mmap}
  pg_hba: [local all all trust, host all all 10.0.0.0/24 trust, host replication all 10.0.0.0/24 trust]
  authentication:
    superuser: {username: postgres, password: x}
    replication: {username: replicator, password: x}
    rewind: {username: rewinder, password: x}
`))

// startServers starts etcd and two PostgreSQL servers, and creates the test table. The first server
// is the primary.
func startServers(t harness.T, program string) [2]*server {
	t.Helper()
	path, err := exec.LookPath(program)
	if err != nil {
		t.Fatal(err)
	}
	path, err = filepath.Abs(path)
	if err != nil {
		t.Fatal(err)
	}
	binDirs, _ := filepath.Glob("/usr/lib/postgresql/*/bin") // the pattern is valid
	if len(binDirs) == 0 {
		t.Fatal("PostgreSQL is not installed: install the Debian package postgresql")
	}

	dir, err := os.MkdirTemp("", "patroni-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o755); err != nil { // the postgres user needs access
		t.Fatal(err)
	}

	startEtcd(t, filepath.Join(dir, "etcd"))
	servers := [2]*server{{name: "pg1", ip: "10.0.0.1"}, {name: "pg2", ip: "10.0.0.2", noReads: true}}
	for _, s := range servers {
		serverDir := filepath.Join(dir, s.name)
		var config bytes.Buffer
		data := map[string]any{
			"Name": s.name, "IP": s.ip, "NoReads": s.noReads,
			"Etcd": etcdAddr, "Programs": binDirs[len(binDirs)-1], "Dir": serverDir,
		}
		if err := patroniConfig.Execute(&config, data); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(serverDir+".yml", config.Bytes(), 0o644); err != nil {
			t.Fatal(err)
		}

		if err := os.Mkdir(serverDir, 0o700); err != nil {
			t.Fatal(err)
		}
		// PostgreSQL refuses to run as root.
		if out, err := exec.Command("chown", "postgres:", serverDir).CombinedOutput(); err != nil {
			t.Fatalf("chown %s: %v: %s", serverDir, err, out)
		}

		s.start(t, serverDir, path, serverDir+".yml")
		if s == servers[0] {
			harness.Eventually(t, "pg1 to be the primary", func() error { return s.checkStatus("/primary", http.StatusOK) })
		}
	}
	servers[0].waitForReplica(t, servers[1])

	conn, err := pgx.Connect(context.Background(), postgresURL(servers[0].ip+postgresPort))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Exec(context.Background(), "CREATE TABLE t (a int)"); err != nil {
		t.Fatal(err)
	}
	_ = conn.Close(context.Background())
	return servers
}

func startEtcd(t harness.T, dir string) {
	t.Helper()
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	path, err := harness.LookPath("etcd")
	if err != nil {
		t.Fatal(err)
	}

	harness.StartProcess(t, dir, path,
		[]string{"--data-dir", dir, "--listen-client-urls", "http://" + etcdAddr, "--advertise-client-urls", "http://" + etcdAddr})
	harness.WaitForPort(t, "etcd", etcdAddr)
}

func postgresURL(addr string) string {
	return "postgres://postgres@" + addr + "/postgres?sslmode=disable&connect_timeout=60"
}

// checkStatus returns an error unless Patroni responds to path with the given status.
func (s *server) checkStatus(path string, status int) error {
	resp, err := harness.Do(http.DefaultClient, http.MethodGet, "http://"+s.ip+patroniPort+path, "")
	if err != nil {
		return fmt.Errorf("GET %s: %w", path, err)
	}
	if resp.Status != status {
		return fmt.Errorf("GET %s: status = %d, want %d", path, resp.Status, status)
	}
	return nil
}

// waitForReplica waits until s is the primary and r is streaming from it.
func (s *server) waitForReplica(t harness.T, r *server) {
	t.Helper()
	harness.Eventually(t, r.name+" to follow "+s.name, func() error {
		if err := s.checkStatus("/primary", http.StatusOK); err != nil {
			return err
		}
		if err := s.checkStatus("/replica", http.StatusServiceUnavailable); err != nil { // still 200 during promotion
			return err
		}

		resp, err := harness.Do(http.DefaultClient, http.MethodGet, "http://"+r.ip+patroniPort+"/patroni", "")
		if err != nil {
			return err
		}
		if !strings.Contains(resp.Body, `"streaming"`) {
			return fmt.Errorf("replica is not streaming yet: %s", resp.Body)
		}
		return nil
	})
}

// switchOver asks Patroni to promote the given server in place of s.
func (s *server) switchOver(t harness.T, to *server) {
	t.Helper()
	body, _ := json.Marshal(map[string]string{"leader": s.name, "candidate": to.name}) // cannot fail
	resp, err := harness.Do(http.DefaultClient, http.MethodPost, "http://"+s.ip+patroniPort+"/switchover", string(body))
	if err != nil {
		t.Fatalf("switchover: %v", err)
	}
	if resp.Status != http.StatusOK {
		t.Fatalf("switchover: status = %d, want 200; body: %s", resp.Status, resp.Body)
	}
}

// restart asks Patroni to restart PostgreSQL on s, which keeps its role.
func (s *server) restart(t harness.T) {
	t.Helper()
	resp, err := harness.Do(http.DefaultClient, http.MethodPost, "http://"+s.ip+patroniPort+"/restart", "{}")
	if err != nil {
		t.Fatalf("restart: %v", err)
	}
	if resp.Status != http.StatusOK {
		t.Fatalf("restart: status = %d, want 200; body: %s", resp.Status, resp.Body)
	}
}

func startDengine(t harness.T, servers [2]*server) string {
	t.Helper()
	ports := harness.FreePorts(t, 2)
	args := []string{"--tcp", "--listen", ports[0], "--admin-listen", ports[1], "--health-port", patroniPort[1:]}
	for _, s := range servers {
		args = append(args, s.ip+postgresPort)
	}
	harness.StartProcess(t, t.TempDir(), filepath.Join(harness.Programs(t), "dengine-lb"), args)
	harness.WaitForPort(t, "dengine-lb", ports[0])
	return ports[0]
}

// startHAProxy starts HAProxy with the configuration from Patroni's documentation
// (https://github.com/patroni/patroni/blob/master/haproxy.cfg).
func startHAProxy(t harness.T, servers [2]*server) string {
	t.Helper()
	path, err := harness.LookPath("haproxy")
	if err != nil {
		t.Fatal(err)
	}

	addr, dir := harness.FreePorts(t, 1)[0], t.TempDir()
	config := `defaults
  mode tcp
  retries 2
  timeout client 30m
  timeout connect 4s
  timeout server 30m
  timeout check 5s
listen primary
  bind ` + addr + `
  option httpchk OPTIONS /primary
  http-check expect status 200
  default-server inter 3s fall 3 rise 2 on-marked-down shutdown-sessions
`
	for _, s := range servers {
		config += "  server " + s.name + " " + s.ip + postgresPort + " check port " + patroniPort[1:] + "\n"
	}
	file := filepath.Join(dir, "haproxy.cfg")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}

	harness.StartProcess(t, dir, path, []string{"-db", "-f", file})
	harness.WaitForPort(t, "haproxy", addr)
	return addr
}
