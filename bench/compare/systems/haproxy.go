package main

import (
	"bytes"
	"embed"
	"os"
	"path/filepath"
	"strings"
	"text/template"

	"github.com/dengine/dengine/test/harness"
)

//go:embed haproxy
var haproxyConfigs embed.FS

// A server is a member as HAProxy's configuration lists it.
type server struct{ Name, Addr string }

func serversOf(members []*harness.Process) (servers []server) {
	for _, p := range members {
		servers = append(servers, server{p.Name, p.HTTP})
	}
	return servers
}

// Port returns the port of s's address.
func (s server) Port() string { return s.Addr[strings.LastIndex(s.Addr, ":")+1:] }

// startHAProxy starts HAProxy with a configuration from the haproxy directory. That is a template, whose
// data is vars and the addresses Listen and Closed. Nothing listens on the latter.
func startHAProxy(t harness.T, name, config string, vars map[string]any) proxy {
	t.Helper()
	path, err := harness.LookPath("haproxy")
	if err != nil {
		t.Fatal(err)
	}

	ports, dir := harness.FreePorts(t, 2), t.TempDir()
	vars["Listen"], vars["Closed"] = ports[0], ports[1]
	var text bytes.Buffer
	if err := template.Must(template.ParseFS(haproxyConfigs, "haproxy/*")).ExecuteTemplate(&text, config, vars); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, "haproxy.cfg")
	if err := os.WriteFile(file, text.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}

	harness.StartProcess(t, dir, path, []string{"-db", "-f", file}).Name = name
	harness.WaitForPort(t, name, ports[0])
	return proxy{name, ports[0]}
}
