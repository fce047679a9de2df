package nemesis

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// writeFile writes b to file, creating parent directories as needed.
func put(t *testing.T, file string, b []byte) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, b, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestCopyDir(t *testing.T) {
	t.Parallel()
	from, to := t.TempDir(), filepath.Join(t.TempDir(), "copy")
	want := map[string][]byte{
		"empty":       {},
		"small":       []byte("x"),
		"sub/exactly": bytes.Repeat([]byte{7}, block),
		"sub/holes":   append(append(make([]byte, 2*block), "middle"...), make([]byte, 3*block+5)...),
	}
	for name, b := range want {
		put(t, filepath.Join(from, name), b)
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
func TestDamage(t *testing.T) {
	t.Parallel()
	held := bytes.Repeat([]byte("data"), 3000)
	whole := append(bytes.Clone(held), make([]byte, 1<<16)...)

	for kind, name := range map[string]string{
		"log": "wal/1.wal", "vote": "votes", "snapshot": "snapshots/2-9/state.bin", "identity": "node.json",
	} {
		cut, flipped := 0, 0
		for n := range uint64(40) {
			dir := t.TempDir()
			put(t, filepath.Join(dir, "snapshots/1-5/state.bin"), whole)
			put(t, filepath.Join(dir, name), whole)

			what, err := damage(dir, kind, newRandom(1, n))
			if err != nil {
				t.Fatalf("corruptFile(%q): %v", kind, err)
			}
			if !strings.HasPrefix(what, name) {
				t.Fatalf("corruptFile(%q) = %q, want a change to %s", kind, what, name)
			}

			b, err := os.ReadFile(filepath.Join(dir, name))
			if err != nil {
				t.Fatal(err)
			}
			switch {
			case len(b) < len(held):
				cut++
			case len(b) == len(whole) && !bytes.Equal(b[:len(held)], held) && bytes.Equal(b[len(held):], whole[len(held):]):
				flipped++
			default:
				t.Errorf("%s: file (%d bytes) was neither truncated nor modified within its data", what, len(b))
			}
		}
		if cut == 0 || flipped == 0 {
			t.Errorf("%s: truncated %d times, flipped a bit %d times, want each at least once", kind, cut, flipped)
		}
	}

	what, err := damage(t.TempDir(), "log", newRandom(1, 1))
	if err != nil {
		t.Fatalf("corruptFile on an empty directory: %v", err)
	}
	if what != "" {
		t.Errorf("corruptFile on an empty directory = %q, want no change", what)
	}
}
