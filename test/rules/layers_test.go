package rules

import (
	"slices"
	"strings"
	"testing"
)

// layers lists the internal packages of each program. A package may import only packages that come before it. To change a package,
// you therefore need to understand only the packages before it, and can break only those after it.
var layers = map[string][]string{
	"node": {
		"clock", "syncs", "input", "memlimit", "procgroup", "kv", "consensus/internal/membership", "disk",
		"consensus/internal/outcome", "consensus/internal/hclogzap", // the packages up to here import none of the others
		"kvjson", "disk/datadir", "disk/backup", "disk/raftlog", "disk/storage",
		"consensus/internal/offline", "consensus/internal/fsm", "consensus/internal/replica", "consensus/internal/transport", "consensus/internal/peer",
		"consensus/internal/batch", "consensus/internal/readindex", "consensus/internal/election", "consensus/internal/role",
		"consensus/internal/roster", "consensus/internal/forward", "consensus",
		"txn", "tasks", "engine", "httpapi", "routes", "server", "consensus/recovery", "doctor", "command", "clustertest", "consensus/sim",
	},
	"lb":       {"policy", "message", "pool", "traffic", "routing", "stream", "session", "proxy", "page"},
	"launcher": {"plan", "process", "report", "clusterdir", "monitor", "control", "cluster"},
}

func TestLayers(t *testing.T) {
	t.Parallel()
	for _, p := range list(t) {
		program, name, internal := strings.Cut(strings.TrimPrefix(p.ImportPath, module), "/internal/")
		names, known := layers[program]
		if !internal || !known {
			continue
		}
		position := slices.Index(names, name)
		if position < 0 {
			t.Errorf("%s/internal/%s is missing in layers: add it after the packages that it imports", program, name)
			continue
		}
		for _, d := range p.Imports {
			if imported, own := strings.CutPrefix(d, module+program+"/internal/"); own && slices.Index(names, imported) >= position {
				t.Errorf("%s/internal/%s imports %s, which comes after it in layers", program, name, imported)
			}
		}
	}
}
