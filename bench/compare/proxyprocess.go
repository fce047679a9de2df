package main

import (
	_ "embed"
	"os"
	"path/filepath"
	"strings"
	"text/template"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/procstat"
)

// proxyConfig is the data passed to a proxy's config template.
type proxyConfig struct {
	Listen, Admin string // the proxy's own addresses, as HOST:PORT
	Backends      []backend
	Leader        string // where to send writes; if empty, they can go to any backend
	Certs         string // the proxy's certificate directory; if empty, TLS is disabled on both sides
	Bulk          bool   // the responses are large, so bigger buffers pay off
}

// A backend is a server behind a proxy.
type backend struct {
	Name, HTTP string
	Health     string // HOST:PORT for health checks
}

// HealthPort returns the health check port. It is called from the config templates.
func (b backend) HealthPort() string { return b.Health[strings.LastIndexByte(b.Health, ':')+1:] }

// A proxy describes how to run one of the proxies being compared.
type proxy struct {
	name        string   // identifier in the result files
	displayName string   // used in tables and charts
	versionArgs []string // nil for dengine-lb
	config      string   // config file template; empty if the proxy only needs flags
	args        func(cfg proxyConfig, dir, config string) []string
	forks       bool // handles requests in child processes
}

// Proxy names. Third-party proxies are named after their Debian packages.
const (
	dengineLB = "dengine"
	haproxy   = "haproxy"
	nginx     = "nginx"
	caddy     = "caddy"
)

//go:embed proxyconf/haproxy.cfg
var haproxyConfig string

//go:embed proxyconf/nginx.conf
var nginxConfig string

//go:embed proxyconf/Caddyfile
var caddyConfig string

// proxies returns the proxies to compare for w, starting with dengine-lb.
func (w workload) proxies() []proxy {
	if w.tls {
		return []proxy{balancer(), competitors()[0]}
	}
	return append([]proxy{balancer()}, competitors()...)
}

// competitors returns the third-party proxies. Anything they can't discover for themselves, such as
// the leader, is hard-coded in their configs.
func competitors() []proxy {
	return []proxy{
		{
			name: haproxy, displayName: "HAProxy", versionArgs: []string{"-v"}, config: haproxyConfig,
			args: func(_ proxyConfig, _, config string) []string { return []string{"-f", config} },
		},
		{
			name: nginx, displayName: "nginx", versionArgs: []string{"-v"}, config: nginxConfig, forks: true,
			args: func(_ proxyConfig, dir, config string) []string {
				return []string{"-e", "stderr", "-p", dir, "-c", config}
			},
		},
		{
			name: caddy, displayName: "Caddy", versionArgs: []string{"version"}, config: caddyConfig,
			args: func(_ proxyConfig, _, config string) []string {
				return []string{"run", "--adapter", "caddyfile", "--config", config}
			},
		},
	}
}

// balancer returns the proxy definition for dengine-lb.
func balancer() proxy {
	return proxy{name: dengineLB, displayName: dengineLB, args: func(cfg proxyConfig, _, _ string) []string {
		out := []string{"--listen", cfg.Listen, "--admin-listen", cfg.Admin}
		for _, b := range cfg.Backends {
			out = append(out, "--backend", "id="+b.Name+",http="+b.HTTP+",health="+b.Health)
		}
		if cfg.Certs != "" {
			out = append(out, "--certs", cfg.Certs, "--tls", "on")
		}
		if cfg.Leader == "" {
			// Every backend will claim to be the primary, but that doesn't matter for reads.
			out = append(out, "--primary-path", plainHealth)
		}
		return out
	}}
}

// path returns the path of the proxy's binary, or an error if it is not installed.
func (p proxy) path(t harness.T) (string, error) {
	if p.versionArgs == nil {
		return filepath.Join(harness.Programs(t), "dengine-lb"), nil
	}
	return harness.LookPath(p.name)
}

type runningProxy struct {
	proxy
	addr string
	pids []int
}

// start launches the proxy and waits for it to accept connections.
func (p proxy) start(t harness.T, path string, cfg proxyConfig) runningProxy {
	t.Helper()
	ports := harness.FreePorts(t, 2)
	cfg.Listen, cfg.Admin = ports[0], ports[1]

	dir, config := t.TempDir(), ""
	if p.config != "" {
		config = filepath.Join(dir, "config")
		text, err := render(p.config, cfg)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	process := harness.StartProcess(t, dir, path, p.args(cfg, dir, config))
	process.Name = p.name
	harness.WaitForPort(t, p.name, cfg.Listen)

	r := runningProxy{proxy: p, addr: cfg.Listen, pids: []int{process.PID()}}
	if p.forks {
		pids, err := procstat.WithChildren(process.PID())
		if err != nil {
			t.Fatal(err)
		}
		r.pids = pids
	}
	return r
}

// render executes a config template.
func render(text string, cfg proxyConfig) (string, error) {
	parsed, err := template.New("config").Option("missingkey=error").Parse(text)
	if err != nil {
		return "", err
	}
	var out strings.Builder
	err = parsed.Execute(&out, cfg)
	return out.String(), err
}
