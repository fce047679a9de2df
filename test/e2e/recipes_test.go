package e2e

import (
	"io"
	"io/fs"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

const recipesDir = "examples/recipes"

var (
	scriptNameRE = regexp.MustCompile(`^# (\w+\.\w+)\n`)
	killedNodeRE = regexp.MustCompile(`(n\d).* was killed`)
)

// recipeScripts returns the Python programs in recipesDir, keyed by their paths in the repository.
func recipeScripts(t *testing.T) map[string]string {
	t.Helper()
	names, err := fs.Glob(os.DirFS(repoRoot), recipesDir+"/*.py")
	if err != nil {
		t.Fatal(err)
	}

	scripts := make(map[string]string)
	for _, name := range names {
		scripts[name] = readRepoFile(t, name)
	}
	return scripts
}

// Run all the recipes in docs/guides/recipes.md concurrently, on a cluster built from
// examples/recipes/mailer. The leader is killed just before each recipe's last command, while the
// other recipes are still running.
func TestDocumentedRecipesSurviveFailover(t *testing.T) {
	t.Parallel()
	doc := openDocument(t, "docs/guides/recipes.md")
	adapt := strings.NewReplacer(
		"8000", strconv.Itoa(8087+doc.offset), // shop.py's port
		"8001", strconv.Itoa(8086+doc.offset), // flags.py's
		// If the cluster breaks, the cron job must not wait an hour for its lock.
		"--wait 1h", "--wait 1m",
		"wait=3600", "wait=60",
	)
	doc.text = adapt.Replace(doc.text)

	module, err := filepath.Abs("../../client/python")
	if err != nil {
		t.Fatal(err)
	}
	doc.vars = []string{"PYTHONPATH=" + module, "PYTHONDONTWRITEBYTECODE=1"}

	scripts := recipeScripts(t)
	for _, block := range codeBlockRE.FindAllStringSubmatch(doc.text, -1) {
		if name := scriptNameRE.FindStringSubmatch(block[2]); name != nil {
			scripts[name[1]] = block[2]
		}
	}
	if err := os.MkdirAll(filepath.Join(doc.dir, recipesDir), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range scripts {
		if err := os.WriteFile(filepath.Join(doc.dir, name), []byte(doc.remapPorts(adapt.Replace(text))), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	build := exec.Command("go", "build", "-ldflags=-s -w",
		"-o", filepath.Join(doc.dir, "mailer"), "../../"+recipesDir+"/mailer")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the mailer: %v\n%s", err, out)
	}
	doc.runCommand("", "dengine-up --node-cmd ./mailer --node-arg=--kv-api", []string{"3 nodes are ready"})

	faultSem := make(chan struct{}, 1) // the cluster can only tolerate one dead node at a time
	for _, text := range strings.Split(doc.text, "\n## ")[1:] {
		title, _, _ := strings.Cut(text, "\n")
		t.Run(title, func(t *testing.T) {
			t.Parallel()
			if _, err := harness.LookPath("python3"); err != nil {
				harness.Skip(t, err)
			}

			recipe := *doc
			recipe.t = t
			last := strings.LastIndex(text, "\n$ ") + 1
			recipe.text = text[:last] + "```\n"
			recipe.run()

			faultSem <- struct{}{}
			defer func() { <-faultSem }()
			out, err := recipe.shell("", "dengine-up wait && dengine-up kill leader").CombinedOutput()
			killed := killedNodeRE.FindSubmatch(out)
			if killed == nil {
				t.Fatalf("kill the leader: %v\n%s", err, out)
			}

			// Restart the node even if this recipe fails, since the others need it.
			defer recipe.runCommand("", "dengine-up start "+string(killed[1]), nil)
			recipe.text = "```console\n" + text[last:]
			recipe.run()
		})
	}
}

// People copy these programs, and a watch that dies in the background leaves them with stale values.
func TestDocumentedWatchesResumeAfterRejection(t *testing.T) {
	t.Parallel()
	python, err := harness.LookPath("python3")
	if err != nil {
		harness.Skip(t, err)
	}

	adapt := strings.NewReplacer(
		"8000", "0", // shop.py's port
		"8001", "0", // flags.py's
		// The README's programs would exit immediately.
		`print("serve requests here, which read", flags)`, "thread.join()",
		`print(await db.add("visits"))`, "await follower",
	)
	programs := map[string][]string{recipesDir: slices.Collect(maps.Values(recipeScripts(t)))}
	const readme = "client/python/README.md"
	for _, block := range codeBlockRE.FindAllStringSubmatch(readRepoFile(t, readme), -1) {
		programs[readme] = append(programs[readme], block[2])
	}

	for _, path := range []string{recipesDir, readme} {
		watches := 0
		for _, program := range programs[path] {
			if strings.Contains(program, "db.watch(") {
				watches++
				t.Run(filepath.Base(path), func(t *testing.T) { checkWatchResumes(t, python, adapt.Replace(program)) })
			}
		}
		if watches == 0 {
			t.Errorf("%s has no program with a watch", path)
		}
	}
}

// checkWatchResumes verifies that a Python program logs a rejected watch request and sends another.
func checkWatchResumes(t *testing.T, python, program string) {
	t.Parallel()
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.WriteHeader(http.StatusUnauthorized)
		_, _ = io.WriteString(w, `{"error":"unauthorized","message":"unknown token"}`)
	}))
	t.Cleanup(server.Close)

	var stderr harness.Buffer
	cmd := exec.CommandContext(t.Context(), python, "-B", "-c", program)
	cmd.Env = append(harness.CleanEnv(t.TempDir()), "DENGINE_URL="+server.URL, "PYTHONPATH=../../client/python")
	cmd.Stderr = io.MultiWriter(&stderr, t.Output())
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })

	harness.Until(t, "the error is logged", func() bool { return strings.Contains(stderr.String(), "unknown token") })
	harness.Until(t, "the watch resumes", func() bool { return requests.Load() > 1 })
}

func TestAsyncioExampleSurvivesBinaryValue(t *testing.T) {
	t.Parallel()
	python, err := harness.LookPath("python3")
	if err != nil {
		harness.Skip(t, err)
	}
	_, section, _ := strings.Cut(readRepoFile(t, "client/python/README.md"), "## asyncio")
	program := codeBlockRE.FindStringSubmatch(section)[2]
	program = strings.Replace(program, "follower.cancel()", "await follower", 1) // keep watching

	c := harness.Start(t, harness.Options{})
	c.Do(http.MethodPut, "http://"+c.Frontend+"/kv/flags/binary", "\xff")
	p := harness.StartProcess(t, filepath.Join(repoRoot, "client/python"), python, []string{"-Bu", "-c", program}, "DENGINE_URL="+c.Frontend)

	harness.Until(t, "the watch prints the flag", func() bool { return strings.Contains(p.Log(), "flags/binary") })
}

func TestPythonWorkerContinuesAfterFailingJob(t *testing.T) {
	t.Parallel()
	python, err := harness.LookPath("python3")
	if err != nil {
		harness.Skip(t, err)
	}
	program := readRepoFile(t, recipesDir+"/worker.py")

	// The first job raises one of Python's errors, and the second one of the client's.
	notText := "videos/1"
	tooLongToLock := "videos/2" + strings.Repeat("x", 4088)
	c := harness.Start(t, harness.Options{})
	c.Put(notText, "\xff")
	c.Put(tooLongToLock, "cat.mp4")
	c.Put("videos/3", "dog.mp4")
	status := func(key string) int { return c.Do(http.MethodGet, "http://"+c.Frontend+"/kv/"+key, "").Status }

	p := harness.StartProcess(t, filepath.Join(repoRoot, "client/python"), python, []string{"-Bu", "-c", program}, "DENGINE_URL="+c.Frontend)
	harness.Until(t, "the last job is done", func() bool { return status("videos/3") == http.StatusNotFound })

	for _, key := range []string{notText, tooLongToLock} {
		harness.Until(t, "the failure is logged", func() bool { return strings.Contains(p.Log(), key+" failed") })
		if got := status(key); got != http.StatusOK {
			t.Errorf("GET %.8s after the job failed: status = %d, want 200", key, got)
		}
	}
}
