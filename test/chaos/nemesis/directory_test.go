package nemesis

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// writeFile writes b to file, creating parent directories as needed.
func writeFile(t *testing.T, file string, b []byte) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, b, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestCopyDirPreservesContentsOfSparseFiles(t *testing.T) {
	t.Parallel()
	from, to := t.TempDir(), filepath.Join(t.TempDir(), "copy")
	want := map[string][]byte{
		"empty":       {},
		"small":       []byte("x"),
		"sub/exactly": bytes.Repeat([]byte{7}, blockSize),
		"sub/holes":   append(append(make([]byte, 2*blockSize), "middle"...), make([]byte, 3*blockSize+5)...),
	}
	for name, b := range want {
		writeFile(t, filepath.Join(from, name), b)
	}

	if err := copyDir(from, to); err != nil {
		t.Fatal(err)
	}

	for name, b := range want {
		got, err := os.ReadFile(filepath.Join(to, name))
		if err != nil {
			t.Errorf("reading the copy: %v", err)
			continue
		}
		if !bytes.Equal(got, b) {
			t.Errorf("copy of %s (%d bytes) differs from the original (%d bytes)", name, len(got), len(b))
		}
	}
}

// corruptFile must pick a file of the right kind and corrupt its data rather than its zero padding.
func TestInjectedCorruptionTruncatesFileOrFlipsBit(t *testing.T) {
	t.Parallel()
	data := bytes.Repeat([]byte("data"), 3000)
	padded := append(bytes.Clone(data), make([]byte, 1<<16)...)

	for kind, name := range map[string]string{
		"log": "raft.db", "vote": "votes", "snapshot": "snapshots/2-9/state.bin", "identity": "node.json",
	} {
		truncated, flipped := 0, 0
		for n := range uint64(40) {
			dir := t.TempDir()
			writeFile(t, filepath.Join(dir, "snapshots/1-5/state.bin"), padded)
			writeFile(t, filepath.Join(dir, name), padded)

			desc, err := corruptFile(dir, kind, newRandom(1, n))
			if err != nil {
				t.Fatalf("corruptFile(%q): %v", kind, err)
			}
			if !strings.HasPrefix(desc, name) {
				t.Fatalf("corruptFile(%q) = %q, want a change to %s", kind, desc, name)
			}

			b, err := os.ReadFile(filepath.Join(dir, name))
			if err != nil {
				t.Fatal(err)
			}
			switch {
			case len(b) < len(data):
				truncated++
			case len(b) == len(padded) && !bytes.Equal(b[:len(data)], data) && bytes.Equal(b[len(data):], padded[len(data):]):
				flipped++
			default:
				t.Errorf("%s: the file (%d bytes) is wrongly corrupted: want it truncated, or its data changed and its padding intact",
					desc, len(b))
			}
		}
		if truncated == 0 || flipped == 0 {
			t.Errorf("the %s file was truncated %d times and had a bit flipped %d times, want each at least once", kind, truncated, flipped)
		}
	}

	desc, err := corruptFile(t.TempDir(), "log", newRandom(1, 1))
	if err != nil {
		t.Fatalf("corruptFile on an empty directory: %v", err)
	}
	if desc != "" {
		t.Errorf("corruptFile on an empty directory = %q, want no change", desc)
	}
}
