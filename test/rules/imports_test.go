// Package rules contains tests that enforce repository-wide conventions, such as import
// restrictions.
package rules

import (
	"encoding/json"
	"errors"
	"io"
	"os/exec"
	"strings"
	"sync"
	"testing"
)

const (
	module = "github.com/dengine/dengine/"
	raft   = "github.com/hashicorp/raft"
	cliLib = "github.com/urfave/cli"
)

// An importRule bans the packages under a directory from depending on certain other packages, even
// transitively.
type importRule struct {
	directory string
	forbidden []string // import path prefixes
	reason    string
}

var importRules = []importRule{
	{"internal/protocol", []string{module, raft, cliLib},
		"it is shared by the nodes and the balancer, so it must not depend on either"},
	{"healthcheck", []string{module, raft, cliLib},
		"any service or balancer must be able to use the role contract without Raft or the rest of dengine"},
	{"client", []string{"github.com", "go.uber.org", "go.etcd.io", "go.yaml.in", "golang.org"},
		"client applications should need only the standard library"},
	{"internal/http/http1", []string{module, raft, cliLib},
		"it is shared by the nodes and the balancer, so it must not depend on either"},
	{"internal/network/connlimit", []string{module, raft, cliLib},
		"connection limits apply to every port, regardless of protocol"},
	{"internal/network/sock", []string{module, raft, cliLib},
		"socket helpers are protocol-independent"},
	{"internal/network/dial", []string{module, raft, cliLib},
		"it is used by healthcheck, which must not depend on the rest of dengine"},
	{"internal/files/durable", []string{module, raft, cliLib},
		"it is shared by all the programs, so it must not depend on any of them"},
	{"internal/network/hostlist", []string{module, raft, cliLib},
		"it is shared by the nodes and the balancer, so it must not depend on either"},
	{"internal/network/relay", []string{module, raft, cliLib},
		"it forwards bytes for tests and dengine-up --faults, regardless of how the nodes were started"},
	{"internal/http/httpserver", programPackages,
		"it is shared by the nodes and the balancer, so it must not depend on either"},
	{"internal/security/certs", programPackages,
		"it is shared by all the programs, so it must not depend on any of them"},
	{"internal/security/access", programPackages,
		"it is shared by the nodes and the balancer, so it must not depend on either"},
	{"internal/http/mux", programPackages,
		"it is shared by the nodes and the balancer, so it must not depend on either"},
	{"internal/loadgen", programPackages,
		"it uses only the HTTP API, so that dengine-up and the failover tests can share it"},
	{"internal/program/settings", []string{module + "node", module + "lb", module + "launcher", module + "healthcheck", raft},
		"it is shared by all the programs, so it must not depend on any of them"},
	{"internal/program/precedence", programPackages,
		"the launcher shares it with package settings, and must not depend on a command-line library"},
	{"node/internal", []string{module + "lb", module + "launcher"},
		"applications embed a node without the balancer or the launcher"},
	{"node/internal/engine", []string{module + "node/internal/httpapi", module + "internal/program/settings", cliLib},
		"the engine is shared by the HTTP API, Go applications and the command line"},
	{"node/internal/kv", []string{module, raft, "go.uber.org/zap", "net", "os", "time", "math/rand"},
		"the state machine must be deterministic, so it cannot use the clock, I/O or Raft"},
	{"node/internal/disk/datadir", []string{raft, module + "node/internal/kv", "net"},
		"the data directory is opened before Raft starts, and by commands that do not run Raft"},
	{"node/internal/disk/storage", []string{
		module + "node/internal/kv", module + "node/internal/consensus/internal/membership", "net",
	}, "storage treats log entries as opaque and does not care where they came from"},
	{"lb", []string{module + "node", module + "launcher", module + "internal/program/settings", raft, cliLib},
		"the balancer treats nodes as plain HTTP addresses so that it works with any service"},
	{"lb/internal/tcpproxy", []string{module + "internal/http/httpserver", module + "lb/internal/proxy"},
		"it forwards bytes regardless of protocol"},
	{"lb/internal/upstream", []string{module + "lb/internal/session"},
		"only the write policy may take or release a sequence number, so that it alone decides what is replayed"},
	{"test", []string{module + "bench"},
		"benchmarks reuse the test harness and faults, so shared code belongs in test"},
	{"test/chaos/history", []string{module, raft, "net", "os"},
		"it is shared by the workload and the checker, so it must not depend on either"},
	{"test/chaos/checker", []string{
		module + "test/harness", module + "internal/loadgen/noretry",
		module + "test/chaos/nemesis", module + "test/chaos/workload", "net", "os",
	}, "the checker is a pure function, which allows table-driven tests"},
	{"test/chaos/nemesis", []string{module + "test/chaos/checker", module + "test/chaos/workload"},
		"faults must be independent of client behaviour"},
	{"test/chaos/workload", []string{module + "test/chaos/nemesis"},
		"clients must judge the cluster by its responses alone, without knowing about faults"},
	{"test/harness", []string{module + "node", module + "lb", module + "launcher", raft},
		"the harness runs the real binaries, as users do"},
	{"lb/internal/retry", []string{module, raft, "go.uber.org/zap", "net", "os", "sync"},
		"decisions are pure functions, which allows table-driven tests"},
	{"launcher", []string{
		module + "node", module + "lb", module + "internal/program/settings", module + "test/harness", raft, cliLib,
	}, "the launcher treats nodes and the balancer as external programs so that it can substitute HAProxy"},
	{"launcher/internal/plan", []string{module, "os", "time"},
		"a plan is a pure function of its input, so that tests can compare whole plans"},
	{"launcher/internal/process", []string{
		module + "healthcheck", module + "internal/admin", module + "internal/http",
		module + "internal/network", module + "internal/security", module + "internal/files", module + "internal/program",
		module + "launcher/internal/monitor", module + "launcher/internal/report",
	}, "it manages arbitrary processes"},
	{"launcher/internal/monitor", []string{
		module + "launcher/internal/cluster", module + "launcher/internal/clusterdir", "os",
	}, "events are derived from observations, not from how the cluster was started"},
	{"launcher/internal/control", []string{module + "launcher/internal/cluster", module + "launcher/internal/clusterdir"},
		"subcommands reach the running dengine-up only through its socket"},
	{"cmd", []string{"github.com/hanwen/go-fuse"},
		"FUSE is only for power failure tests"},
	{"cmd", []string{"github.com/getkin/kin-openapi"},
		"the OpenAPI validator is only for tests"},
	{"cmd/dengine-node", []string{module + "lb", module + "launcher", module + "cmd", module + "test", module + "bench"},
		"each binary must link only its own component"},
	{"cmd/dengine-lb", []string{
		module + "node", module + "launcher", module + "cmd", module + "test", module + "bench", raft,
	}, "each binary must link only its own component"},
	{"cmd/dengine-up", []string{module + "node", module + "lb", module + "cmd", module + "test", module + "bench", raft},
		"each binary must link only its own component"},
}

// programPackages lists the packages that implement the programs, and the libraries that only they
// may use.
var programPackages = []string{module + "node", module + "lb", module + "launcher", module + "healthcheck", raft, cliLib}

type pkg struct {
	ImportPath string
	Name       string
	Dir        string
	GoFiles    []string
	Imports    []string
	Deps       []string
}

func TestPackagesHaveNoForbiddenDependencies(t *testing.T) {
	t.Parallel()
	packages := listPackages(t)

	for _, r := range importRules {
		found := false
		for _, p := range packages {
			// The rule for kv does not extend to its subpackages.
			inSubtree := r.directory != "node/internal/kv" && strings.HasPrefix(p.ImportPath, module+r.directory+"/")
			if p.ImportPath != module+r.directory && !inSubtree {
				continue
			}
			found = true
			for _, dep := range r.violations(p) {
				t.Errorf("%s depends on %s: %s", strings.TrimPrefix(p.ImportPath, module), dep, r.reason)
			}
		}

		if !found {
			t.Errorf("no packages found in %s; update or remove the rule", r.directory)
		}
	}
}

// violations returns the dependencies of p that break the rule. Packages under the rule's directory
// may always depend on each other, and on protocol, kvbinary, dial, filelock and the files in
// deploy/proxies. Standard library packages only count if they are imported directly.
func (r importRule) violations(p pkg) []string {
	var out []string
	for _, forbidden := range r.forbidden {
		deps := p.Deps
		if !strings.Contains(forbidden, ".") {
			deps = p.Imports
		}
		for _, d := range deps {
			sameTree := d == module+r.directory || strings.HasPrefix(d, module+r.directory+"/")
			isCommon := d == module+"internal/protocol" ||
				d == module+"internal/protocol/kvbinary" ||
				d == module+"internal/network/dial" ||
				d == module+"internal/files/filelock" ||
				d == module+"deploy/proxies"
			if !sameTree && !isCommon && strings.HasPrefix(d+"/", strings.TrimSuffix(forbidden, "/")+"/") {
				out = append(out, d)
			}
		}
	}
	return out
}

func TestImportRulesDetectViolations(t *testing.T) {
	t.Parallel()
	for _, r := range importRules {
		for _, forbidden := range r.forbidden {
			bad := strings.TrimSuffix(forbidden, "/")
			p := pkg{ImportPath: module + r.directory, Imports: []string{bad}, Deps: []string{bad}}
			if len(r.violations(p)) == 0 {
				t.Errorf("rule for %s did not detect an import of %s", r.directory, forbidden)
			}
		}
	}
}

var goList = sync.OnceValues(
	exec.Command("go", "list", "-json=ImportPath,Name,Dir,GoFiles,Imports,Deps", module+"...").Output,
)

// listPackages returns every package in the module.
func listPackages(t *testing.T) []pkg {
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
