package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// flipBits flips a bit in every 64th byte of the first 64 KiB of a file.
func flipBits(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	b := make([]byte, 64<<10)
	n, _ := f.ReadAt(b, 0) // the file may be shorter
	for at := 64; at < n; at += 64 {
		b[at] ^= 0x10
	}
	_, err = f.WriteAt(b[:n], 0)
	return errors.Join(err, f.Close())
}

// A node with a damaged file exits with code 1, and its log names the file and what to do, without a panic. The other
// nodes continue.
func TestNodeWithDamagedFileExits(t *testing.T) {
	t.Parallel()
	for store, damaged := range map[string][]string{
		"bolt": {"raft.db", "node.json", "starts.json", "log.end", "snapshots/*/state.bin"},
		"wal":  {"wal/*.wal", "wal/meta.json", "snapshots/*/meta.json"},
	} {
		t.Run(store, func(t *testing.T) {
			t.Parallel()
			c := harness.Start(t, harness.Options{NoLB: true, Faults: true, NodeArgs: []string{
				"--log-store", store, "--snapshot-threshold", "30", "--snapshot-interval", "20ms", "--trailing-logs", "10",
			}})
			p := c.Followers()[0]
			for i := 0; ; i++ {
				c.Put(fmt.Sprint("k", i), "v")
				if list, _ := filepath.Glob(filepath.Join(p.Dir, "snapshots", "*-*-*[0-9]")); i > 40 && len(list) > 0 {
					break
				}
			}
			p.Kill()
			for _, file := range damaged {
				t.Run(strings.ReplaceAll(file, "/", " "), func(t *testing.T) {
					damage(t, filepath.Join(p.Dir, filepath.FromSlash(file)))
					p.Start()
					name := filepath.Base(strings.TrimSuffix(file, "/*.wal")) // for a segment, the error names the directory
					exitsWith(t, p, name, p.Dir, "the leader will send it the data", "In a single-node cluster")
				})
			}
			c.Put("after", "v")
		})
	}
}

// damage damages all files that match pattern until t ends: it flips bits, or truncates a file that is too short for
// that.
func damage(t *testing.T, pattern string) {
	t.Helper()
	files, err := filepath.Glob(pattern)
	if err != nil || len(files) == 0 {
		t.Fatalf("%s: got %q, %v, want at least one file", pattern, files, err)
	}
	for _, file := range files {
		whole, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := os.WriteFile(file, whole, 0o600); err != nil {
				t.Error(err)
			}
		})
		if err := flipBits(file); err != nil {
			t.Fatal(err)
		}
		if info, err := os.Stat(file); err != nil || info.Size() < 200 {
			if err := os.Truncate(file, info.Size()/2); err != nil {
				t.Fatal(err)
			}
		}
	}
}
