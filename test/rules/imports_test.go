// Package rules has the tests for rules about the whole repository, such as which package may import which.
package rules

import (
	"encoding/json"
	"errors"
	"io"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
)

const (
	module = "github.com/dengine/dengine/"
	raft   = "github.com/hashicorp/raft"
	cliLib = "github.com/urfave/cli"
)

// rule forbids the packages in a directory to depend on other packages, directly or indirectly.
type rule struct {
	directory string
	never     []string // prefixes of import paths
	why       string
}

var importRules = []rule{
	{"internal/protocol", []string{module, raft, cliLib}, "it has what nodes and the balancer agree on, and therefore depends on neither"},
	{"healthcheck", []string{module, raft, cliLib}, "any service and any balancer can use the role contract, without Raft and without the rest of dengine"},
	{"client", []string{"github.com", "go.uber.org", "go.etcd.io", "go.yaml.in", "golang.org"}, "programs that use a cluster need only the standard library"},
	{"internal/http/http1", []string{module, raft, cliLib}, "nodes and the balancer validate HTTP/1.1 with the same code, which therefore depends on neither"},
	{"internal/network/connlimit", []string{module, raft, cliLib}, "every port has a limit for connections, whatever its protocol is"},
	{"internal/network/sock", []string{module, raft, cliLib}, "its functions are for sockets with any protocol"},
	{"internal/network/dial", []string{module, raft, cliLib}, "package healthcheck uses it, and must not depend on the rest of dengine"},
	{"internal/files/durable", []string{module, raft, cliLib}, "all programs write their files with the same code, which therefore depends on none"},
	{"internal/network/hostlist", []string{module, raft, cliLib}, "nodes and the balancer read a list of hosts with the same code, which therefore depends on neither"},
	{"internal/network/relay", []string{module, raft, cliLib}, "it forwards bytes for tests and for dengine-up --faults, and does not depend on how the nodes were started"},
	{"internal/http/httpserver", programs, "nodes and the balancer share the server, which therefore depends on neither"},
	{"internal/security/certs", programs, "all programs use the same certificates, and the package therefore depends on none"},
	{"internal/security/access", programs, "nodes and the balancer check tokens with the same code, which therefore depends on neither"},
	{"internal/http/mux", programs, "nodes and the balancer share the code for both ends of a connection, which therefore depends on neither"},
	{"internal/load", programs, "its clients know only the HTTP API, so that dengine-up and the tests of failovers share them"},
	{"internal/program/settings", []string{module, raft}, "every program uses this package, which therefore depends on none"},
	{"node/internal", []string{module + "lb", module + "launcher"}, "other programs embed a node, without the balancer or the launcher"},
	{"node/internal/engine", []string{module + "node/internal/httpapi", module + "internal/program/settings", cliLib}, "the engine serves the HTTP API, Go programs and the command line alike"},
	{"node/internal/kv", []string{module, raft, "go.uber.org/zap", "net", "os", "time", "math/rand"}, "the state machine uses no clock, no I/O and no Raft, so that all nodes get the same state from the same log"},
	{"node/internal/disk/datadir", []string{raft, module + "node/internal/kv", "net"}, "a data directory is opened before Raft starts, and by commands without Raft"},
	{"node/internal/disk/storage", []string{module + "node/internal/kv", module + "node/internal/consensus/internal/membership", "net"}, "it stores log entries without knowing what they mean (the state machine) or where they come from (the transport)"},
	{"lb", []string{module + "node", module + "launcher", module + "internal/program/settings", raft, cliLib}, "the balancer knows nodes only as HTTP addresses, so that it works with any service"},
	{"lb/internal/stream", []string{module + "internal/http/httpserver", module + "lb/internal/proxy"}, "it forwards bytes, whatever their protocol is"},
	{"test", []string{module + "bench"}, "benchmarks use the harness and the faults of the tests, so what both need belongs in test"},
	{"test/chaos/history", []string{module, raft, "net", "os"}, "the workload and the checker both use histories, which therefore depend on neither"},
	{"test/chaos/checker", []string{module + "test/harness", module + "internal/load/noretry", module + "test/chaos/nemesis", module + "test/chaos/workload", "net", "os"}, "the checker is a pure function, so that tests are tables of histories"},
	{"test/chaos/nemesis", []string{module + "test/chaos/checker", module + "test/chaos/workload"}, "faults do not depend on what clients do"},
	{"test/chaos/workload", []string{module + "test/chaos/nemesis"}, "clients judge the cluster by its responses, without knowing the faults"},
	{"test/harness", []string{module + "node", module + "lb", module + "launcher", raft}, "the harness runs the real programs, as users do"},
	{"lb/internal/policy", []string{module, raft, "go.uber.org/zap", "net", "os", "sync"}, "decisions are pure functions, so that tests are tables of cases"},
	{"launcher", []string{module + "node", module + "lb", module + "internal/program/settings", module + "test/harness", raft, cliLib}, "the launcher knows nodes and the balancer only as programs, so that it can start HAProxy instead of the balancer"},
	{"launcher/internal/plan", []string{module, "os", "time"}, "a plan is a pure function of its input, so that tests can compare whole plans"},
	{"launcher/internal/process", []string{module + "healthcheck", module + "internal", module + "launcher/internal/monitor", module + "launcher/internal/report"}, "it starts and stops programs of any kind"},
	{"launcher/internal/monitor", []string{module + "launcher/internal/cluster", module + "launcher/internal/clusterdir", "os"}, "events follow from what is observed, and not from how the cluster was started"},
	{"launcher/internal/control", []string{module + "launcher/internal/cluster", module + "launcher/internal/clusterdir"}, "commands know only the socket of the dengine-up that runs"},
	{"cmd", []string{"github.com/hanwen/go-fuse"}, "FUSE is only for the tests of power cuts"},
	{"cmd/dengine-node", []string{module + "lb", module + "launcher", module + "cmd", module + "test", module + "bench"}, "a program contains its own package and no other"},
	{"cmd/dengine-lb", []string{module + "node", module + "launcher", module + "cmd", module + "test", module + "bench", raft}, "a program contains its own package and no other"},
	{"cmd/dengine-up", []string{module + "node", module + "lb", module + "cmd", module + "test", module + "bench", raft}, "a program contains its own package and no other"},
}

// programs has the packages of the programs, and the libraries that only programs may use.
var programs = []string{module + "node", module + "lb", module + "launcher", module + "healthcheck", raft, cliLib}

type pkg struct {
	ImportPath string
	Name       string
	Dir        string
	GoFiles    []string
	Imports    []string
	Deps       []string

	TestImports, XTestImports []string
}

func TestImports(t *testing.T) {
	t.Parallel()
	packages := list(t)
	for _, r := range importRules {
		found := false
		for _, p := range packages {
			if p.ImportPath != module+r.directory && (r.directory == "node/internal/kv" || !strings.HasPrefix(p.ImportPath, module+r.directory+"/")) {
				continue
			}
			found = true
			for _, dep := range r.broken(p) {
				t.Errorf("%s depends on %s: %s", strings.TrimPrefix(p.ImportPath, module), dep, r.why)
			}
		}
		if !found {
			t.Errorf("there is no package in %s: correct the rule or remove it", r.directory)
		}
	}
}

// Some of our remedies depend on the internals of one version of hashicorp/raft: see
// node/internal/consensus/DESIGN.md. So an upgrade of the library must be limited to two
// directories, and work on the rest of a node must need no knowledge of Raft.
func TestRaftStaysBehindConsensus(t *testing.T) {
	t.Parallel()
	for _, p := range list(t) {
		name := strings.TrimPrefix(p.ImportPath, module)
		if strings.HasPrefix(name+"/", "node/internal/consensus/") || strings.HasPrefix(name+"/", "node/internal/disk/") {
			continue
		}
		for _, imported := range p.Imports {
			if strings.HasPrefix(imported, raft) {
				t.Errorf("%s imports %s: use consensus.Group, so that an upgrade of the library stays within consensus and disk", name, imported)
			}
		}
	}
}

// The import rules do not see test files, of which many packages in test consist.
func TestTestFilesImportNoBenchmark(t *testing.T) {
	t.Parallel()
	for _, p := range list(t) {
		if strings.HasPrefix(p.ImportPath, module+"bench/") {
			continue
		}
		for _, imported := range slices.Concat(p.TestImports, p.XTestImports) {
			if strings.HasPrefix(imported, module+"bench/") {
				t.Errorf("a test of %s imports %s: move what it needs to a package in test", p.ImportPath, imported)
			}
		}
	}
}

// The examples use only what every program can use.
func TestPublicPackagesSuffice(t *testing.T) {
	t.Parallel()
	for _, p := range list(t) {
		isInternal := func(d string) bool { return d == raft || strings.HasPrefix(d, module+"internal/") }
		if i := slices.IndexFunc(p.Imports, isInternal); i >= 0 && strings.HasPrefix(p.ImportPath, module+"examples/") {
			t.Errorf("%s imports %s, which other programs cannot import: export the function from package node", p.ImportPath, p.Imports[i])
		}
	}
}

// broken returns the dependencies of a package that the rule forbids. Packages in the directory of the rule may depend on each
// other, and all may depend on the packages protocol, dial and filelock. Packages of the standard library are forbidden only as
// direct imports.
func (r rule) broken(p pkg) []string {
	var out []string
	for _, never := range r.never {
		deps := p.Deps
		if !strings.Contains(never, ".") {
			deps = p.Imports
		}
		for _, d := range deps {
			own := d == module+r.directory || strings.HasPrefix(d, module+r.directory+"/")
			isCommon := d == module+"internal/protocol" || d == module+"internal/network/dial" || d == module+"internal/files/filelock"
			if !own && !isCommon && strings.HasPrefix(d+"/", strings.TrimSuffix(never, "/")+"/") {
				out = append(out, d)
			}
		}
	}
	return out
}

// Every rule finds a forbidden dependency.
func TestRulesFindDependencies(t *testing.T) {
	t.Parallel()
	for _, r := range importRules {
		for _, never := range r.never {
			bad := strings.TrimSuffix(never, "/")
			p := pkg{ImportPath: module + r.directory, Imports: []string{bad}, Deps: []string{bad}}
			if len(r.broken(p)) == 0 {
				t.Errorf("the rule for %s does not find %s", r.directory, never)
			}
		}
	}
}

var goList = sync.OnceValues(exec.Command("go", "list", "-json=ImportPath,Name,Dir,GoFiles,Imports,Deps,TestImports,XTestImports", module+"...").Output)

// list returns all packages of the module.
func list(t *testing.T) []pkg {
	t.Helper()
	out, err := goList()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	var packages []pkg
	for dec := json.NewDecoder(strings.NewReader(string(out))); ; {
		var p pkg
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			return packages
		} else if err != nil {
			t.Fatal(err)
		}
		packages = append(packages, p)
	}
}
