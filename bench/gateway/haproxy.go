package main

import (
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/dengine/dengine/test/etcd"
	"github.com/dengine/dengine/test/harness"
)

// HAProxy can send writes to the leader, or to any member that has one, since followers forward them.
const (
	checkLeader    = "etcd_server_is_leader 1"
	checkHasLeader = "etcd_server_has_leader 1"
)

// haproxyConfig checks often and retries whatever was certainly not sent. Any other retry could apply a
// write twice.
const haproxyConfig = `global
    maxconn 256
    tune.bufsize 262144 # the checks only see what fits in a buffer
    ssl-load-extra-del-ext
defaults
    mode http
    timeout connect 500ms
    timeout client 30s
    timeout server %v
    timeout check 500ms
    retries 10
    option redispatch 1
listen etcd
    bind %s
    balance roundrobin
    option httpchk GET /metrics
    http-check expect string "%s"
    default-server ssl ca-file %s crt %s check inter 100ms rise 1 fall 2 on-marked-down shutdown-sessions
`

// startHAProxy starts HAProxy in front of the members whose metrics contain check, and returns its
// address. It gives up on a write after timeout.
func startHAProxy(t harness.T, c *etcd.Cluster, check string, timeout time.Duration) string {
	t.Helper()
	path, err := harness.LookPath("haproxy")
	if err != nil {
		t.Fatal(err)
	}

	addr, dir := harness.FreePorts(t, 1)[0], t.TempDir()
	config := fmt.Sprintf(haproxyConfig, timeout, addr, check, c.CA, c.ClientCert)
	for _, p := range c.Members {
		config += "    server " + p.Name + " " + p.HTTP + "\n"
	}
	file := filepath.Join(dir, "haproxy.cfg")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}

	harness.StartProcess(t, dir, path, []string{"-db", "-f", file})
	harness.WaitForPort(t, "haproxy", addr)
	return addr
}
