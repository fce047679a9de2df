package openapi

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

const examplePath = "examples/typescript"

// Two copies of the example compete for one counter while the leader is killed. Neither may see an
// error, each number must be written exactly once, and both must keep following the changes.
func TestTypeScriptExampleSurvivesLeaderKill(t *testing.T) {
	t.Parallel()
	node, script := buildExample(t)
	c := harness.Start(t, harness.Options{})

	var programs []*harness.Process
	for range 2 {
		programs = append(programs, harness.StartProcess(t, t.TempDir(), node, []string{script, "0"}, "DENGINE_URL=http://"+c.Frontend))
	}
	waitForProgress(t, programs)
	c.Leader().Kill()
	waitForProgress(t, programs)

	var written []int
	for _, p := range programs {
		p.Signal(syscall.SIGINT)
		if code := p.Wait(); code != 0 {
			t.Fatalf("the example exited with code %d, want 0:\n%s", code, p.Log())
		}

		const list = "listed example/fruit/apple = red\nlisted example/fruit/banana = yellow\nlisted example/fruit/lime = green\n"
		if got := strings.Join(listedRE.FindAllString(p.Log(), -1), ""); got != list {
			t.Errorf("the example printed:\n%swant:\n%s", got, list)
		}
		if seen := numbers(p, sawRE); !slices.IsSorted(seen) {
			t.Errorf("the example saw the counter go backwards: %v", seen)
		}
		written = append(written, numbers(p, wroteRE)...)
	}

	slices.Sort(written)
	for i, n := range written {
		if n != i+1 {
			t.Fatalf("number %d was skipped or repeated: %v", min(n, i+1), written)
		}
	}

	leader := c.Leader()
	c.WaitCaughtUp(leader)
	want := harness.Item{Key: "example/counter", Value: strconv.Itoa(len(written)), Writes: len(written)}
	if diff := cmp.Diff(want, c.Items(leader, want.Key)[want.Key]); diff != "" {
		t.Errorf("the counter differs (-want +got):\n%s", diff)
	}
}

var (
	listedRE = regexp.MustCompile(`(?m)^listed .*\n`)
	wroteRE  = regexp.MustCompile(`(?m)^wrote (\d+)\n`)
	sawRE    = regexp.MustCompile(`(?m)^saw 4 keys, counter = (\d+)\n`)
)

// numbers returns the numbers that re captures in p's output.
func numbers(p *harness.Process, re *regexp.Regexp) (all []int) {
	for _, match := range re.FindAllStringSubmatch(p.Log(), -1) {
		n, _ := strconv.Atoi(match[1]) // the pattern matches only digits
		all = append(all, n)
	}
	return all
}

// waitForProgress waits until every program has both written and seen a much higher number than any
// so far.
func waitForProgress(t *testing.T, programs []*harness.Process) {
	t.Helper()
	highest := func(p *harness.Process, re *regexp.Regexp) int { return slices.Max(append(numbers(p, re), 0)) }
	target := 0
	for _, p := range programs {
		target = max(target, highest(p, wroteRE)+50)
	}

	for _, p := range programs {
		harness.Until(t, fmt.Sprint("the example to reach ", target), func() bool {
			if !p.Running() {
				t.Fatalf("the example exited:\n%s", p.Log())
			}
			return min(highest(p, wroteRE), highest(p, sawRE)) >= target
		})
	}
}

// buildExample generates the client and compiles the example in a temporary directory. It returns
// the paths of Node.js and of the compiled program. Tests don't use the network, so the example's
// packages must already be installed.
func buildExample(t *testing.T) (node, script string) {
	t.Helper()
	node, nodeErr := harness.LookPath("node")
	npm, npmErr := harness.LookPath("npm")
	if err := errors.Join(nodeErr, npmErr); err != nil {
		harness.Skip(t, "needs Node.js and npm")
	}
	repo, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(repo, examplePath, "node_modules")); err != nil {
		harness.Skip(t, `needs the example's packages; run "npm ci" in`, examplePath)
	}

	root := t.TempDir()
	dir := filepath.Join(root, examplePath)
	for _, name := range []string{"kv.ts", "main.ts", "package.json", "tsconfig.json", "../../" + descriptionPath} {
		copyFile(t, filepath.Join(repo, examplePath, name), filepath.Join(dir, name))
	}
	if err := os.Symlink(filepath.Join(repo, examplePath, "node_modules"), filepath.Join(dir, "node_modules")); err != nil {
		t.Fatal(err)
	}

	build := exec.CommandContext(t.Context(), npm, "run", "build", "--no-update-notifier")
	build.Dir = dir
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("npm run build: %v\n%s", err, out)
	}
	return node, filepath.Join(dir, "dist/main.js")
}

func copyFile(t *testing.T, from, to string) {
	t.Helper()
	text, err := os.ReadFile(from)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(to, text, 0o644); err != nil {
		t.Fatal(err)
	}
}
