package main

import (
	"bufio"
	_ "embed"
	"fmt"
	"io"
	"strings"

	"github.com/dengine/dengine/test/harness"
)

//go:embed proxyconf/haproxy-tcp.cfg
var haproxyTCPConfig string

// redisServer is the program behind the proxies in TCP mode.
const redisServer = "redis-server"

// tcpProxies returns dengine-lb and HAProxy, set up to forward connections to Redis.
func tcpProxies() []proxy {
	ours, theirs := balancer(), competitors()[0]
	theirs.config = haproxyTCPConfig
	ours.args = func(cfg proxyConfig, _, _ string) []string {
		return []string{
			"--tcp", "--listen", cfg.Listen, "--admin-listen", cfg.Admin, "--health-timeout", "5s",
			"--primary-send", `INFO replication\r\nQUIT\r\n`, "--primary-match", "^role:master", cfg.Backends[0].HTTP,
		}
	}
	return []proxy{ours, theirs}
}

// startRedis starts a Redis server that holds the keys "small" and "large".
func startRedis(t harness.T) (proxyConfig, int) {
	t.Helper()
	path, err := harness.LookPath(redisServer)
	if err != nil {
		t.Fatal(err)
	}

	addr := harness.FreePorts(t, 1)[0]
	host, port, _ := strings.Cut(addr, ":")
	p := harness.StartProcess(t, t.TempDir(), path, []string{"--bind", host, "--port", port, "--save", ""})
	p.Name = "redis"
	harness.WaitForPort(t, p.Name, addr)

	for key, size := range map[string]int{"small": smallSize, "large": largeSize} {
		fill := redisExchange(fmt.Sprintf("SETRANGE %s %d x\r\n", key, size-1), fmt.Sprintf(":%d\r\n", size))
		if err := fill.once(addr); err != nil {
			t.Fatal(err)
		}
	}
	return proxyConfig{Backends: []backend{{Name: p.Name, HTTP: addr}}}, p.PID()
}

// The sizes of the values in Redis.
const (
	smallSize = 256
	largeSize = 1_000_000
)

// redisGets returns a pipeline of n GETs.
func redisGets(n int, key string, size int) exchange {
	return redisExchange(strings.Repeat("GET "+key+"\r\n", n), strings.Repeat(redisValue(size), n))
}

// getAndQuit makes Redis close the connection first. Otherwise, the proxy would run out of ports.
func getAndQuit() exchange {
	return exchange{"GET small\r\nQUIT\r\n", func(in *bufio.Reader) error {
		if err := expect(in, redisValue(smallSize)+"+OK\r\n"); err != nil {
			return err
		}
		_, err := in.WriteTo(io.Discard)
		return err
	}}
}

// redisValue returns the reply for a value that startRedis has stored.
func redisValue(size int) string {
	return fmt.Sprintf("$%d\r\n%sx\r\n", size, strings.Repeat("\x00", size-1))
}

// redisExchange returns an exchange that expects exactly the given reply.
func redisExchange(command, reply string) exchange {
	return exchange{command, func(in *bufio.Reader) error { return expect(in, reply) }}
}
