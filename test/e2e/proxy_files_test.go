package e2e

import (
	"bytes"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"github.com/BurntSushi/toml"
	"github.com/dengine/dengine/test/golden"
	"github.com/dengine/dengine/test/harness"
	"go.yaml.in/yaml/v3"
)

// nodeFile has the settings of a sample file that are about addresses.
type nodeFile struct {
	ID             string `toml:"id"`
	DataDir        string `toml:"data_dir"`
	HTTPListen     string `toml:"http_listen"`
	HealthListen   string `toml:"health_listen"`
	RaftListen     string `toml:"raft_listen"`
	InitialCluster []struct {
		ID     string `toml:"id"`
		Raft   string `toml:"raft"`
		HTTP   string `toml:"http"`
		Health string `toml:"health"`
	} `toml:"initial_cluster"`
}

// nodeFiles reads n1.toml, n2.toml and n3.toml.
func nodeFiles(t *testing.T) []nodeFile {
	t.Helper()
	var out []nodeFile
	for i := range 3 {
		var f nodeFile
		if _, err := toml.DecodeFile(filepath.Join(testdata, fmt.Sprintf("n%d.toml", i+1)), &f); err != nil {
			t.Fatal(err)
		}
		out = append(out, f)
	}
	return out
}

// The listen addresses of each node are those in its own entry of initial_cluster, which is the same in all files.
func TestNodeFilesAgree(t *testing.T) {
	t.Parallel()
	files := nodeFiles(t)
	for i, f := range files {
		if !slices.Equal(f.InitialCluster, files[0].InitialCluster) {
			t.Errorf("initial_cluster of n%d.toml differs from that of n1.toml", i+1)
		}
		if len(f.InitialCluster) != 3 {
			t.Fatalf("n%d.toml names %d nodes, want 3", i+1, len(f.InitialCluster))
		}
		own := f.InitialCluster[i]
		if own.ID != f.ID || own.HTTP != f.HTTPListen || own.Health != f.HealthListen || own.Raft != f.RaftListen {
			t.Errorf("the listen addresses in n%d.toml differ from those in its initial_cluster: %+v", i+1, f)
		}
		if f.DataDir != "data/"+f.ID {
			t.Errorf("data_dir of n%d.toml is %q, want data/%s", i+1, f.DataDir, f.ID)
		}
	}
}

// --check prints all settings and the source of each.
func TestNodeFileCheck(t *testing.T) {
	t.Parallel()
	cmd := exec.Command(filepath.Join(harness.Programs(t), "dengine-node"), "--config", "testdata/n1.toml", "--check")
	cmd.Dir, cmd.Env = filepath.Dir(testdata), harness.QuietEnv(t.TempDir())
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	got, err := cmd.Output()
	if err != nil || stderr.Len() > 0 {
		t.Fatalf("dengine-node --check: got %v, want no error and an empty stderr:\n%s", err, stderr.String())
	}
	golden.Compare(t, filepath.Join(testdata, "n1.check.golden"), string(got))
}

// envoyFile is the part of Envoy's configuration that depends on the nodes.
type envoyFile struct {
	Static struct {
		Listeners []struct {
			Address      envoyAddress `yaml:"address"`
			FilterChains []struct {
				Filters []struct {
					Config struct {
						RouteConfig struct {
							VirtualHosts []struct {
								Routes []envoyRoute `yaml:"routes"`
							} `yaml:"virtual_hosts"`
						} `yaml:"route_config"`
					} `yaml:"typed_config"`
				} `yaml:"filters"`
			} `yaml:"filter_chains"`
		} `yaml:"listeners"`
		Clusters []envoyCluster `yaml:"clusters"`
	} `yaml:"static_resources"`
}

type envoyAddress struct {
	Socket struct {
		Address string `yaml:"address"`
		Port    int    `yaml:"port_value"`
	} `yaml:"socket_address"`
}

func (a envoyAddress) String() string {
	return net.JoinHostPort(a.Socket.Address, strconv.Itoa(a.Socket.Port))
}

type envoyRoute struct {
	Match struct {
		Prefix  string `yaml:"prefix"`
		Headers []struct {
			Name   string `yaml:"name"`
			String struct {
				Regex struct {
					Regex string `yaml:"regex"`
				} `yaml:"safe_regex"`
			} `yaml:"string_match"`
		} `yaml:"headers"`
	} `yaml:"match"`
	Route struct {
		Cluster string `yaml:"cluster"`
		Retry   struct {
			On string `yaml:"retry_on"`
		} `yaml:"retry_policy"`
	} `yaml:"route"`
}

type envoyCluster struct {
	Name   string `yaml:"name"`
	Common struct {
		Panic *struct {
			Value float64 `yaml:"value"`
		} `yaml:"healthy_panic_threshold"`
	} `yaml:"common_lb_config"`
	Checks []struct {
		HTTP struct {
			Path string `yaml:"path"`
		} `yaml:"http_health_check"`
	} `yaml:"health_checks"`
	Load struct {
		Name      string `yaml:"cluster_name"`
		Endpoints []struct {
			LB []struct {
				Endpoint struct {
					Address envoyAddress `yaml:"address"`
					Health  struct {
						Port int `yaml:"port_value"`
					} `yaml:"health_check_config"`
				} `yaml:"endpoint"`
			} `yaml:"lb_endpoints"`
		} `yaml:"endpoints"`
	} `yaml:"load_assignment"`
}

// Envoy's configuration has the nodes' addresses and health paths, sends writes by method to the primary, and never
// repeats a write that may have reached a node.
func TestEnvoyFile(t *testing.T) {
	t.Parallel()
	raw, err := os.ReadFile(filepath.Join(repository, "deploy/proxies/envoy.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	var f envoyFile
	if err := yaml.Unmarshal(raw, &f); err != nil {
		t.Fatal(err)
	}
	if l := f.Static.Listeners; len(l) != 1 || l[0].Address.String() != "127.0.0.1:8080" ||
		len(l[0].FilterChains) != 1 || len(l[0].FilterChains[0].Filters) != 1 ||
		len(l[0].FilterChains[0].Filters[0].Config.RouteConfig.VirtualHosts) != 1 {
		t.Fatalf("want one listener on %s with one filter and one virtual host: %+v", "127.0.0.1:8080", l)
	}

	nodes := map[string]string{} // health address by HTTP address
	for _, n := range nodeFiles(t) {
		nodes[n.HTTPListen] = n.HealthListen
	}
	paths := map[string]string{} // health path by cluster
	for _, c := range f.Static.Clusters {
		if len(c.Checks) != 1 || c.Load.Name != c.Name || len(c.Load.Endpoints) != 1 {
			t.Fatalf("want one health check, and one set of endpoints with the cluster's name: %+v", c)
		}
		paths[c.Name] = c.Checks[0].HTTP.Path
		got := map[string]string{}
		for _, e := range c.Load.Endpoints[0].LB {
			a := e.Endpoint.Address
			got[a.String()] = net.JoinHostPort(a.Socket.Address, strconv.Itoa(e.Endpoint.Health.Port))
		}
		if !maps.Equal(got, nodes) {
			t.Errorf("cluster %s has endpoints and health ports %v, the nodes have %v", c.Name, got, nodes)
		}
		// By default, Envoy would treat two unhealthy followers of three as a failure of its checks, and send writes to
		// all nodes.
		if p := c.Common.Panic; c.Checks[0].HTTP.Path == "/primary" && (p == nil || p.Value != 0) {
			t.Errorf("cluster %s must not fall back to nodes that are not primary", c.Name)
		}
	}

	routes := f.Static.Listeners[0].FilterChains[0].Filters[0].Config.RouteConfig.VirtualHosts[0].Routes
	if len(routes) != 2 {
		t.Fatalf("want one route for reads and one for all other requests: %+v", routes)
	}
	reads, writes := routes[0], routes[1]
	if h := reads.Match.Headers; len(h) != 1 || h[0].Name != ":method" || h[0].String.Regex.Regex != "GET|HEAD|OPTIONS" {
		t.Errorf("the condition of the route for reads is %+v", h)
	}
	if got := paths[reads.Route.Cluster]; got != "/readyz" {
		t.Errorf("the health path of the nodes that get reads is %q", got)
	}
	if len(writes.Match.Headers) != 0 || writes.Match.Prefix != "/" {
		t.Errorf("the condition of the route for writes is %+v, want all remaining requests", writes.Match)
	}
	if got := paths[writes.Route.Cluster]; got != "/primary" {
		t.Errorf("the health path of the nodes that get writes is %q", got)
	}
	if got := writes.Route.Retry.On; got != "connect-failure" {
		t.Errorf("writes are retried on %q, want only connect-failure", got)
	}
}
