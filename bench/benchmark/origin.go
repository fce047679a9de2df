package benchmark

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"
)

// An Origin says which code was measured, where and when.
type Origin struct {
	// Code is a digest of the files that can affect a measurement. It identifies a revision better than
	// a commit does, because it survives a rebase and a commit of docs, tests or results.
	Code   string `json:"code"`
	Commit string `json:"commit"` // the last commit that changed those files, with "-dirty" if they have changed since
	CPU    string `json:"cpu"`
	Cores  int    `json:"cores"`
	Kernel string `json:"kernel,omitempty"`
	Go     string `json:"go,omitempty"`
	Date   string `json:"date"` // of the latest round
}

// sameAs reports whether rounds from the two origins may be combined.
func (o Origin) sameAs(other Origin) bool {
	o.Commit, o.Date = other.Commit, other.Date
	return o == other
}

// measuredFiles selects the programs, the benchmarks and the other proxies' configurations.
var measuredFiles = []string{
	"--", "*.go", "*go.mod", "*.cfg", "*.conf", "*Caddyfile", ":!*_test.go", ":!examples", ":!bench/redraw",
}

// currentOrigin describes this machine and the checkout in the directory root.
func currentOrigin(root string) (Origin, error) {
	var gitErr error
	git := func(args ...string) string {
		out, err := exec.Command("git", slices.Concat([]string{"-C", root}, args, measuredFiles)...).Output()
		gitErr = errors.Join(gitErr, err)
		return strings.TrimSpace(string(out))
	}

	kernel, _ := os.ReadFile("/proc/sys/kernel/osrelease") // empty on other systems
	o := Origin{
		Commit: git("log", "-1", "--abbrev=8", "--format=%h"), CPU: cpuModel(), Cores: runtime.NumCPU(),
		Kernel: strings.TrimSpace(string(kernel)), Go: runtime.Version(), Date: time.Now().UTC().Format(time.DateOnly),
	}
	if git("status", "--porcelain") != "" {
		o.Commit += "-dirty"
	}
	files := strings.FieldsFunc(git("ls-files", "-z", "--cached", "--others", "--exclude-standard"), func(r rune) bool { return r == 0 })
	if gitErr != nil {
		return o, fmt.Errorf("results can only be stored in a git checkout; use STORE=0: %w", gitErr)
	}

	digest := sha256.New()
	for _, file := range slices.Sorted(slices.Values(files)) {
		text, err := os.ReadFile(filepath.Join(root, file))
		if errors.Is(err, fs.ErrNotExist) { // deleted, but not committed yet
			continue
		}
		if err != nil {
			return o, err
		}
		fmt.Fprintf(digest, "%s %x\n", file, sha256.Sum256(text))
	}
	o.Code = fmt.Sprintf("%.6x", digest.Sum(nil))
	return o, nil
}

func cpuModel() string {
	info, _ := os.ReadFile("/proc/cpuinfo") // empty on other systems
	for line := range strings.Lines(string(info)) {
		if name, model, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(name) == "model name" {
			return strings.TrimSpace(model)
		}
	}
	return ""
}
