package rules

import (
	"slices"
	"strings"
	"testing"
)

// layers lists each program's internal packages in dependency order: a package may only import
// those listed before it. Changing a package therefore requires understanding only the earlier
// ones, and can break only the later ones.
var layers = map[string][]string{
	"node": {
		"clock", "syncs", "validate", "memlimit", "procgroup", "kv", "consensus/internal/membership", "disk",
		"consensus/internal/outcome", "consensus/internal/hclogzap", // everything up to here is a leaf package
		"consensus/internal/standing", "kvjson", "disk/datadir", "disk/backup", "disk/raftlog", "disk/storage",
		"consensus/internal/offline", "consensus/internal/fsm", "consensus/internal/raftstate",
		"consensus/internal/transport", "consensus/internal/peer", "consensus/internal/lineage",
		"consensus/internal/batch", "consensus/internal/readindex", "consensus/internal/election", "consensus/internal/role",
		"consensus/internal/reconfig", "consensus/internal/forward", "consensus",
		"txn", "tasks", "engine", "httpapi", "routes", "server",
		"consensus/recovery", "doctor", "command", "clustertest", "consensus/sim",
	},
	"lb": {
		"retry", "httpmsg", "pool", "traffic", "routing/arbiter", "routing/terms", "routing/claims", "routing/redis", "routing",
		"tcpproxy", "session", "upstream", "proxy", "livepage",
	},
	"launcher": {"plan", "process", "report", "clusterdir", "monitor", "control", "cluster"},
}

func TestPackagesImportOnlyLowerLayers(t *testing.T) {
	t.Parallel()
	for _, p := range listPackages(t) {
		program, name, internal := strings.Cut(strings.TrimPrefix(p.ImportPath, module), "/internal/")
		names, known := layers[program]
		if !internal || !known {
			continue
		}

		position := slices.Index(names, name)
		if position < 0 {
			t.Errorf("%s/internal/%s is missing from the layers list; add it after the packages that it imports", program, name)
			continue
		}

		for _, d := range p.Imports {
			if imported, ok := strings.CutPrefix(d, module+program+"/internal/"); ok && slices.Index(names, imported) >= position {
				t.Errorf("%s/internal/%s imports %s, but may only import packages that precede it in the layers list",
					program, name, imported)
			}
		}
	}
}
