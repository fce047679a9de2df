package benchmark

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// checkout creates a repository with one Go file, and makes it the working directory.
func checkout(t *testing.T) {
	t.Chdir(t.TempDir())
	git(t, "init")
	commit(t, "main.go", "package main")
}

func git(t *testing.T, args ...string) {
	t.Helper()
	args = append([]string{"-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"}, args...)
	if out, err := exec.Command("git", args...).CombinedOutput(); err != nil {
		t.Fatalf("git %v: %v\n%s", args, err, out)
	}
}

func commit(t *testing.T, file, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	git(t, "add", ".")
	git(t, "commit", "-m", file)
}

// storeRound stores a round with one pause in a new run, and returns everything that is stored.
func storeRound(t *testing.T, system string, pause, busy float64) Results {
	t.Helper()
	round := &Round{busy: busy}
	round.Record(Key{System: system}, Values{Pause: pause})
	NewRun(t, "bench/results", "test").Add(round)

	results, err := Read("bench/results", "test")
	if err != nil {
		t.Fatal(err)
	}
	return results
}

func wantPause(t *testing.T, r Results, system, want string) {
	t.Helper()
	if got := new(Sheet).Median(r.Figure(Key{System: system}, Pause), "ms"); got != want {
		t.Errorf("pause of %s = %q, want %q", system, got, want)
	}
}

func TestRoundsAccumulateUntilCodeChanges(t *testing.T) {
	checkout(t)
	storeRound(t, "ours", 10, 0)
	storeRound(t, "theirs", 1500, 0)

	commit(t, "README.md", "also commits the results")
	commit(t, "main_test.go", "package main")
	git(t, "rebase", "--root", "--exec", "git commit --amend -m reworded")
	wantPause(t, storeRound(t, "ours", 21, 0), "ours", "15.5 ms (10.0–21.0)")

	commit(t, "main.go", "package main // faster")
	results := storeRound(t, "ours", 5, 0)
	wantPause(t, results, "ours", "5.0 ms")
	if table := results.EventTable(); !strings.Contains(table, "| 1.5 s† |") || !strings.Contains(table, "† Revision") {
		t.Errorf("the table does not mark the figure from the earlier revision:\n%s", table)
	}
}

func TestRoundIsDroppedOnlyIfMachineIsBusy(t *testing.T) {
	checkout(t)
	storeRound(t, "ours", 10, MaxBusy)
	wantPause(t, storeRound(t, "ours", 20, MaxBusy+0.01), "ours", "10.0 ms")
	wantPause(t, storeRound(t, "ours", 900, 0), "ours", "455.0 ms (10.0–900.0)")
}

// interrupted is like a harness.Program after Ctrl-C.
type interrupted struct{ *testing.T }

func (interrupted) Halted() bool { return true }

func TestInterruptedRoundIsNotStored(t *testing.T) {
	checkout(t)
	round := new(Round)
	round.Record(Key{System: "ours"}, Values{Pause: 900})
	NewRun(interrupted{t}, "bench/results", "test").Add(round)
	wantPause(t, storeRound(t, "ours", 10, 0), "ours", "10.0 ms")
}

func TestOwnProcessesDoNotMakeMachineBusy(t *testing.T) {
	// The grandchild has finished its work when it prints, but nobody has waited for it yet.
	child := exec.Command("sh", "-c", `sh -c 'i=0; while [ $i -lt 300000 ]; do i=$((i+1)); done; echo; read line'; true`)
	stdin, err := child.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := child.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}

	before := readCPUTimes()
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := stdout.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	running := readCPUTimes()
	stdin.Close()
	if err := child.Wait(); err != nil {
		t.Fatal(err)
	}

	want := child.ProcessState.UserTime().Seconds() / 2
	for state, now := range map[string]cpuTimes{"running": running, "exited": readCPUTimes()} {
		if got := now.ours - before.ours; got < want {
			t.Errorf("own CPU time with a %s grandchild = %.2f s, want at least %.2f s", state, got, want)
		}
	}
	if got := (cpuTimes{total: 8, used: 6, ours: 4}).busySince(cpuTimes{}); got != 0.25 {
		t.Errorf("others' share after we used 4 of 6 busy seconds out of 8 = %v, want 0.25", got)
	}
}

func TestEachSystemHasOneTurnInVaryingOrder(t *testing.T) {
	t.Parallel()
	orders := map[string]bool{}
	for i := 0; i < 100 && len(orders) < 2; i++ {
		order := ""
		Interleave([]string{"a", "b"}, func(system string, _ *Round) { order += system })
		orders[order] = true
	}
	if !orders["ab"] || !orders["ba"] {
		t.Errorf("orders = %v, want ab and ba", orders)
	}
}

func TestOnlyTextBetweenMarkersIsReplaced(t *testing.T) {
	t.Parallel()
	page := func(table string) string {
		return "before\n<!-- make redraw: a -->\n" + table + "<!-- end -->\nafter\n"
	}
	tables := map[string]string{"a": "$1 new\n"}
	if got, err := FillTables(page("old\n"), tables); err != nil || got != page("$1 new\n") {
		t.Errorf("FillTables = %q, %v, want %q", got, err, page("$1 new\n"))
	}

	for _, bad := range []string{"<!-- make redraw: b -->\n<!-- end -->", "<!-- make redraw: a -->\nprose\n" + page("")} {
		if _, err := FillTables(bad, tables); err == nil {
			t.Errorf("FillTables(%q) succeeded, want an error", bad)
		}
	}
}
