package main

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"text/template"

	"github.com/jackc/pgx/v5"

	"github.com/dengine/dengine/test/harness"
)

const (
	postgresPort = ":5432"
	patroniPort  = ":8008" // REST API, also used for health checks
	etcdAddr     = "10.0.0.9:2379"

	documentedHAProxy = "HAProxy, as Patroni suggests"
)

// patroniConfig has the shortest ttl that Patroni allows. pg2 has the tag noloadbalance, so its /replica never passes.
var patroniConfig = template.Must(template.New("patroni").Parse(`
scope: demo
name: {{.Name}}
restapi: {listen: "{{.IP}}:8008", connect_address: "{{.IP}}:8008"}
tags: {noloadbalance: {{eq .Name "pg2"}}}
etcd3: {host: "{{.Etcd}}"}
bootstrap:
  dcs:
    ttl: 20
    retry_timeout: 5
    postgresql: {use_pg_rewind: true, parameters: {max_connections: 80, shared_buffers: 32MB}}
  initdb: [{encoding: UTF8}, data-checksums]
postgresql:
  listen: {{.IP}}:5432
  connect_address: {{.IP}}:5432
  bin_dir: {{.Programs}}
  data_dir: {{.Dir}}/data
  pgpass: {{.Dir}}/pgpass
  basebackup: {checkpoint: fast}
  parameters: {unix_socket_directories: {{.Dir}}, dynamic_shared_memory_type: mmap}
  pg_hba: [local all all trust, host all all 10.0.0.0/24 trust, host replication all 10.0.0.0/24 trust]
  authentication:
    superuser: {username: postgres, password: x}
    replication: {username: replicator, password: x}
    rewind: {username: rewinder, password: x}
`))

// patroniCluster is two hosts with PostgreSQL under Patroni.
type patroniCluster struct {
	t                    harness.T
	program, binDir, dir string
	primary, replica     *host
	fronts               []proxy
}

func startPatroni(t harness.T, program string) cluster {
	t.Helper()
	path, err := exec.LookPath(program)
	if err != nil {
		t.Fatal(err)
	}
	if path, err = filepath.Abs(path); err != nil {
		t.Fatal(err)
	}
	binDirs, _ := filepath.Glob("/usr/lib/postgresql/*/bin") // the pattern is valid
	if len(binDirs) == 0 {
		t.Fatal("PostgreSQL is not installed: install the Debian package postgresql")
	}

	c := &patroniCluster{
		t: t, program: path, binDir: binDirs[len(binDirs)-1], dir: t.TempDir(),
		primary: &host{name: "pg1", ip: "10.0.0.1"}, replica: &host{name: "pg2", ip: "10.0.0.2"},
	}
	execute(t, "chown", "postgres:", c.dir) // PostgreSQL refuses to run as root

	harness.StartProcess(t, t.TempDir(), "etcd", []string{"--listen-client-urls", "http://" + etcdAddr, "--advertise-client-urls", "http://" + etcdAddr})
	harness.WaitForPort(t, "etcd", etcdAddr)
	c.boot(c.primary)
	c.findPrimary()
	c.boot(c.replica)
	c.query("CREATE TABLE t (id bigint)")
	c.startProxies()
	return c
}

// boot starts Patroni on h.
func (c *patroniCluster) boot(h *host) {
	c.t.Helper()
	dir := filepath.Join(c.dir, h.name)
	var config bytes.Buffer
	data := map[string]any{"Name": h.name, "IP": h.ip, "Etcd": etcdAddr, "Programs": c.binDir, "Dir": dir}
	if err := patroniConfig.Execute(&config, data); err != nil {
		c.t.Fatal(err)
	}
	if err := os.WriteFile(dir+".yml", config.Bytes(), 0o644); err != nil {
		c.t.Fatal(err)
	}

	execute(c.t, "install", "--directory", "--owner=postgres", dir)
	h.start(c.t, dir, c.program, dir+".yml")
}

func (c *patroniCluster) startProxies() {
	c.t.Helper()
	guide, err := os.ReadFile("docs/guides/postgresql.md")
	if err != nil {
		c.t.Fatal(err)
	}
	recipe := regexp.MustCompile(`(?m)^dengine-lb (.*) pg1:5432 pg2:5432$`).FindSubmatch(guide)
	if recipe == nil {
		c.t.Fatal("the PostgreSQL guide has no command for pg1 and pg2")
	}

	// The recipe's ports are free, because we have a network namespace to ourselves.
	args := strings.Fields(string(recipe[1]))
	var servers []server
	for _, h := range []*host{c.primary, c.replica} {
		args = append(args, h.ip+postgresPort)
		servers = append(servers, server{h.name, h.ip + postgresPort})
	}
	harness.StartProcess(c.t, c.t.TempDir(), filepath.Join(harness.Programs(c.t), "dengine-lb"), args)
	harness.WaitForPort(c.t, ours, "127.0.0.1"+postgresPort)

	c.fronts = []proxy{
		{ours, "127.0.0.1" + postgresPort},
		startHAProxy(c.t, "HAProxy, tuned", "patroni.cfg", map[string]any{"Servers": servers}),
		startHAProxy(c.t, documentedHAProxy, "patroni-documented.cfg", map[string]any{"Servers": servers}),
	}
}

func (c *patroniCluster) proxies() []proxy { return c.fronts }

func (c *patroniCluster) version() string {
	return version(c.t, c.program, "--version") + ", " + version(c.t, c.binDir+"/postgres", "--version")
}

func (c *patroniCluster) prepare(name string) event {
	t, primary, replica := c.t, c.primary, c.replica
	if replica.unplugged {
		replica.stop(t)
		c.boot(replica)
	}
	c.waitForReplica()

	switch name {
	case switchover:
		return event{begin: func() {
			c.post("/switchover", fmt.Sprintf(`{"leader": %q, "candidate": %q}`, primary.name, replica.name))
		}}
	case addMember:
		replica.stop(t)
		execute(t, "rm", "-r", filepath.Join(c.dir, replica.name))
		return event{begin: func() {
			c.boot(replica)
			c.waitForReplica()
		}}
	case restart:
		return event{begin: func() { c.post("/restart", "{}") }}
	case kill: // Patroni survives, and restarts PostgreSQL
		return event{begin: func() { primary.signal(t, "postgres", syscall.SIGKILL) }}
	case freeze:
		return event{
			begin: func() { primary.signal(t, "", syscall.SIGSTOP) },
			end:   func() { primary.signal(t, "", syscall.SIGCONT) },
		}
	default:
		return event{begin: func() { primary.unplug(t) }}
	}
}

// findPrimary waits until exactly one host is the primary, and updates the roles.
func (c *patroniCluster) findPrimary() {
	c.t.Helper()
	harness.Until(c.t, "one primary", func() bool {
		first, second := c.primary.status("/primary") == http.StatusOK, c.replica.status("/primary") == http.StatusOK
		if second && !first {
			c.primary, c.replica = c.replica, c.primary
		}
		return first != second && c.primary.status("/replica") == http.StatusServiceUnavailable // still 200 during promotion
	})
}

// status returns the status of Patroni's response to path, or zero if there is none.
func (h *host) status(path string) int {
	if h.process == nil || h.unplugged {
		return 0
	}
	resp, err := harness.Do(http.DefaultClient, http.MethodGet, "http://"+h.ip+patroniPort+path, "")
	if err != nil {
		return 0
	}
	return resp.Status
}

// waitForReplica waits until the replica is streaming from the primary.
func (c *patroniCluster) waitForReplica() {
	c.t.Helper()
	harness.Eventually(c.t, c.replica.name+" to follow "+c.primary.name, func() error {
		resp, err := harness.Do(http.DefaultClient, http.MethodGet, "http://"+c.replica.ip+patroniPort+"/patroni", "")
		if err != nil {
			return err
		}
		if !strings.Contains(resp.Body, `"streaming"`) {
			return fmt.Errorf("replica is not streaming yet: %s", resp.Body)
		}
		return nil
	})
}

// post sends a request to the primary's Patroni.
func (c *patroniCluster) post(path, body string) {
	c.t.Helper()
	resp, err := harness.Do(http.DefaultClient, http.MethodPost, "http://"+c.primary.ip+patroniPort+path, body)
	if err != nil {
		c.t.Fatalf("POST %s: %v", path, err)
	}
	if resp.Status != http.StatusOK {
		c.t.Fatalf("POST %s: status = %d, want 200; body: %s", path, resp.Status, resp.Body)
	}
}

func postgresURL(addr string) string {
	return "postgres://postgres@" + addr + "/postgres?sslmode=disable&connect_timeout=60"
}

func (c *patroniCluster) connect(ctx context.Context, addr string) (session, error) {
	conn, err := pgx.Connect(ctx, postgresURL(addr))
	return session{
		write: func(ctx context.Context, id int64) error {
			_, err := conn.Exec(ctx, "INSERT INTO t VALUES ($1)", id)
			return err
		},
		close: func() { _ = conn.Close(ctx) },
	}, err
}

func (c *patroniCluster) stored() []int64 {
	c.findPrimary()
	return c.query("SELECT id FROM t")
}

// query runs a statement on the primary, and returns the IDs that it selects.
func (c *patroniCluster) query(sql string) []int64 {
	c.t.Helper()
	ctx := context.Background()
	conn, err := pgx.Connect(ctx, postgresURL(c.primary.ip+postgresPort))
	if err != nil {
		c.t.Fatal(err)
	}
	defer conn.Close(ctx)

	rows, _ := conn.Query(ctx, sql) // CollectRows returns the error
	ids, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	if err != nil {
		c.t.Fatalf("%s: %v", sql, err)
	}
	return ids
}
