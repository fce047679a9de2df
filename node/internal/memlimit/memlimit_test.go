package memlimit

import (
	"math"
	"runtime/debug"
	"testing"
	"testing/fstest"
)

func TestMemoryLimitIsReadFromCgroup(t *testing.T) {
	for _, tt := range []struct {
		name, groups string
		files        map[string]string
		want         uint64
	}{
		{"no cgroups", "", nil, math.MaxInt64},
		{"no limit", "0::/\n", map[string]string{"memory.max": "max\n"}, math.MaxInt64},
		{"container", "0::/\n", map[string]string{"memory.max": "100\n"}, 100},
		{"systemd slice", "0::/a/b\n",
			map[string]string{"a/memory.max": "100\n", "a/b/memory.max": "200\n", "c/memory.max": "1\n"}, 100},
		{"MemoryHigh", "0::/a\n", map[string]string{"a/memory.max": "max\n", "a/memory.high": "100\n"}, 100},
		{"version 1", "5:cpu:/c\n4:memory:/a\n0::/\n", map[string]string{"memory/a/memory.limit_in_bytes": "100\n"}, 100},
		{"version 1, container", "4:memory:/docker/1\n", map[string]string{"memory/memory.limit_in_bytes": "100\n"}, 100},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(tt.groups)}}
		for name, text := range tt.files {
			root["sys/fs/cgroup/"+name] = &fstest.MapFile{Data: []byte(text)}
		}

		if got := cgroupLimit(root); got != tt.want {
			t.Errorf("%s: cgroup memory limit = %d, want %d", tt.name, got, tt.want)
		}
	}
}

// Apply must not override an existing runtime memory limit, and must return the same result for a
// second node in the same process.
func TestExistingGoMemoryLimitIsNotOverridden(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(math.MaxInt64))
	t.Setenv("GOMEMLIMIT", "")

	available := Apply()
	if available == 0 {
		t.Fatal("Apply() = 0, want a positive limit")
	}
	if got := debug.SetMemoryLimit(-1); got != int64(available) {
		t.Fatalf("runtime memory limit = %d, want %d", got, available)
	}
	if got := Apply(); got != available {
		t.Fatalf("second Apply() = %d, want %d", got, available)
	}

	for _, tt := range []struct {
		env       string
		set, want uint64
	}{
		{"", available / 2, available / 2},
		{"", available * 2, available},
		{"off", math.MaxInt64, available},
	} {
		t.Setenv("GOMEMLIMIT", tt.env)
		debug.SetMemoryLimit(int64(tt.set))
		if got := Apply(); got != tt.want {
			t.Errorf("with an existing memory limit of %d, Apply() = %d, want %d", tt.set, got, tt.want)
		}
		if got := debug.SetMemoryLimit(-1); got != int64(tt.set) {
			t.Errorf("runtime memory limit = %d, want it unchanged at %d", got, tt.set)
		}
	}
}
