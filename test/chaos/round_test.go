package chaos

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/chaos/checker"
	"github.com/dengine/dengine/test/chaos/history"
	"github.com/dengine/dengine/test/chaos/nemesis"
	"github.com/dengine/dengine/test/chaos/workload"
	"github.com/dengine/dengine/test/harness"
)

func TestMain(m *testing.M) {
	os.Exit(harness.Test(m))
}

// lightLoad returns the load profile for tests, which runs at a third of the rate of "make chaos".
// TestChaosRoundsDetectDeliberateBugs confirms that this is enough to expose bugs.
func lightLoad() workload.Profile {
	p := workload.DefaultProfile()
	p.PerSecond /= 3
	if harness.Race {
		p.PerSecond = 200 // race builds are about ten times slower
	}
	return p
}

// runShortRound runs a round under light load and checks that it performed enough operations and
// injected a fault.
func runShortRound(t *testing.T, c *harness.Cluster, s Setup) Row {
	t.Helper()
	s.Load = lightLoad()
	row := Run(t, c, s)
	t.Logf("%+v", row)

	// Keep the minimum low to allow for busy machines.
	minOps := int(float64(s.Load.PerSecond) / 10 * min(1, s.Duration.Seconds()/6))
	if row.Operations < minOps {
		t.Errorf("round performed %d operations, want at least %d", row.Operations, minOps)
	}
	if row.Reads == 0 || row.Reads == row.Operations {
		t.Errorf("%d of %d operations were reads, want a mix of reads and writes", row.Reads, row.Operations)
	}
	if row.Copies == 0 {
		t.Error("the watchers recorded no states, want some")
	}
	if row.Faults == 0 {
		t.Error("no faults were injected, want at least one")
	}
	return row
}

func wantPassed(t *testing.T, row Row) {
	t.Helper()
	if row.Verdict != Passed {
		t.Errorf("%s round: verdict = %q, want %q", row.Fault, row.Verdict, Passed)
	}
}

// seed is chosen so that the first partition of each kind deposes the leader. A fault that had no
// effect would prove nothing.
const seed = 42

// faultsNamed looks up faults by name.
func faultsNamed(t *testing.T, names ...string) []nemesis.Fault {
	t.Helper()
	var out []nemesis.Fault
	for _, n := range names {
		i := slices.IndexFunc(nemesis.Faults(), func(f nemesis.Fault) bool { return f.Name == n })
		if i < 0 {
			t.Fatalf("unknown fault %q", n)
		}
		out = append(out, nemesis.Faults()[i])
	}
	return out
}

// Reads must stay within max_staleness while nodes are paused and partitioned. When a round has two
// faults, they overlap and each fires as often as it would alone. Linearizable reads are covered by
// TestClusterSurvivesEachFault.
func TestReadsRespectMaxStalenessDuringFaults(t *testing.T) {
	t.Parallel()
	reads := workload.Consistency{Level: "eventual", MaxStaleness: 500 * time.Millisecond}
	s := Setup{Reads: reads, Duration: 3 * time.Second, Seed: seed}
	c := harness.Start(t, s.Options())

	for _, faults := range [][]string{{"pause"}, {"two-way", "one-way"}} {
		s.Faults = faultsNamed(t, faults...)
		row := runShortRound(t, c, s)
		wantPassed(t, row)
		if row.Elections == 0 {
			t.Errorf("%s caused no elections, want at least one", row.Fault)
		}
	}
}

// Eventual reads without max_staleness can be stale, which gives the checker a real violation to
// find.
func TestFailedChaosRoundSavesHistoryAndLogs(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := Setup{
		Reads: workload.Consistency{Level: "eventual"}, Faults: faultsNamed(t, "two-way"),
		Duration: 3 * time.Second, Seed: seed, EvidenceDir: dir,
	}
	c, row := harness.Start(t, s.Options()), Row{Verdict: Passed}

	// On a busy machine, a single round may not read often enough to hit a stale node.
	for range 5 {
		if row.Verdict == Passed {
			row = runShortRound(t, c, s)
		}
	}
	if row.Verdict == Passed {
		t.Fatal("all rounds passed, want one to fail because of a stale read")
	}
	if filepath.Dir(row.EvidenceDir) != dir {
		t.Fatalf("the failed round saved its files in %q, want a subdirectory of %s", row.EvidenceDir, dir)
	}

	var e evidence
	readJSON(t, filepath.Join(row.EvidenceDir, "round.json"), &e)
	if want := "make chaos ROUNDS=1 LEVEL=eventual FAULTS=two-way NODES=3 SECONDS=3 SEED=42"; e.Command != want {
		t.Errorf("saved command = %q, want %q", e.Command, want)
	}
	if len(e.Faults) != row.Faults {
		t.Errorf("round.json lists %d faults, want %d", len(e.Faults), row.Faults)
	}

	var h history.History
	readJSON(t, filepath.Join(row.EvidenceDir, "history.json"), &h)
	if len(h) != row.Operations {
		t.Errorf("saved history has %d operations, want %d", len(h), row.Operations)
	}
	if f := checker.Registers(h.ForWorkload("registers"), 0); f == nil || !strings.HasPrefix(row.Verdict, f.Key) {
		t.Errorf("the saved history has the violation %+v, want the original one (%q)", f, row.Verdict)
	}

	for _, name := range []string{"picture.html", "n1.log", "n2.log", "n3.log", "lb.log"} {
		if info, err := os.Stat(filepath.Join(row.EvidenceDir, name)); err != nil || info.Size() == 0 {
			t.Errorf("%s is missing or empty: %v", name, err)
		}
	}
}

// This test cannot run in parallel because it sets TMPDIR.
func TestAbortedChaosRoundSavesHistory(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	dir := t.TempDir()
	broken := nemesis.Fault{Name: "broken", Inject: func(c *nemesis.Cluster, _ *nemesis.Random) (string, func()) {
		c.T.Fatal("deliberate failure to inject a fault")
		return "", nil
	}}

	var out bytes.Buffer
	code := harness.Main(&out, func(t *harness.Program) {
		s := Setup{Reads: linearizable, Faults: []nemesis.Fault{broken}, Duration: time.Second, Load: lightLoad(), EvidenceDir: dir}
		Run(t, harness.Start(t, s.Options()), s)
	})

	if code != 1 {
		t.Fatalf("exit code = %d, want 1; output:\n%s", code, out.String())
	}
	dirs, err := filepath.Glob(filepath.Join(dir, "*"))
	if err != nil {
		t.Fatal(err)
	}
	if len(dirs) != 1 {
		t.Fatalf("the aborted round saved its files in %v, want exactly one directory; output:\n%s", dirs, out.String())
	}

	var e evidence
	readJSON(t, filepath.Join(dirs[0], "round.json"), &e)
	var h history.History
	readJSON(t, filepath.Join(dirs[0], "history.json"), &h)
	wantContains(t, "saved verdict", e.Verdict, "was not completed")
	if len(h) == 0 {
		t.Error("saved history is empty")
	}
}

func readJSON(t *testing.T, file string, v any) {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(b, v); err != nil {
		t.Fatalf("parsing %s: %v", file, err)
	}
}

// linearizable is the read consistency used by most tests.
var linearizable = workload.Consistency{Level: "linearizable"}

// This is a short version of "make chaos". It injects each fault once into a three-node cluster,
// two at a time, splitting them between two clusters. Only two of the membership faults are
// included.
func TestClusterSurvivesEachFault(t *testing.T) {
	t.Parallel()
	faults := slices.DeleteFunc(nemesis.Faults(), func(f nemesis.Fault) bool {
		hasOwnTest := f.CutsPower || f.Sustained || f.ForcesSnapshot
		skipped := f.ChangesMembers && f.Name != "empty" && f.Name != "stranger"
		return hasOwnTest || skipped
	})
	pairs := slices.Collect(slices.Chunk(faults, 2))
	half := (len(pairs) + 1) / 2

	for name, pairs := range map[string][][]nemesis.Fault{"first half": pairs[:half], "second half": pairs[half:]} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := Setup{Reads: linearizable, Faults: slices.Concat(pairs...), Duration: time.Second, Seed: seed}
			c := harness.Start(t, s.Options())

			elections := uint64(0)
			for _, pair := range pairs {
				s.Faults = pair
				row := runShortRound(t, c, s)
				wantPassed(t, row)
				elections += row.Elections
			}

			if elections == 0 {
				t.Error("the faults caused no elections, want at least one")
			}
		})
	}
}

func TestChaosRoundFailsIfNodeExitsUnexpectedly(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, Setup{Reads: linearizable}.Options())
	untrackedKill := nemesis.Fault{Name: "untracked-kill", MaxDuration: time.Millisecond}
	untrackedKill.Inject = func(*nemesis.Cluster, *nemesis.Random) (string, func()) {
		c.Nodes[0].Kill()
		return "killed without telling the nemesis", func() {}
	}

	row := runShortRound(t, c, Setup{
		Reads: linearizable, Faults: []nemesis.Fault{untrackedKill}, Duration: time.Second, Seed: seed, EvidenceDir: t.TempDir(),
	})

	wantContains(t, "verdict", row.Verdict, "ended by itself")
	if row.EvidenceDir == "" {
		t.Error("the failed round did not save its history and logs")
	}
}
