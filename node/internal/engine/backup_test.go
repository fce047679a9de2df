package engine_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/recovery"
	"github.com/dengine/dengine/test/harness"
)

// backup returns a backup that node i has taken.
func (c *cluster) backup(i int) []byte {
	c.t.Helper()
	var out bytes.Buffer
	if err := c.nodes[i].Backup(c.t.Context(), &out); err != nil {
		c.t.Fatal(err)
	}
	return out.Bytes()
}

// asJSON converts a backup to its JSON form.
func asJSON(t *testing.T, backup []byte) string {
	t.Helper()
	var out bytes.Buffer
	if _, err := recovery.CopyBackup(&out, bytes.NewReader(backup), true); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

// keysOf returns the lines of a JSON form without the first one, which describes the backup.
func keysOf(form string) string {
	_, keys, _ := strings.Cut(form, "\n")
	return keys
}

// restored returns a new cluster of n nodes. The first node's data directory is restored from the
// backup. No node runs yet.
func restored(t *testing.T, n int, backup []byte, tune ...func(*engine.Config)) *cluster {
	t.Helper()
	c := newCluster(t, n, append(tune, timeouts10s)...)
	if _, err := recovery.Restore(c.configs[0], bytes.NewReader(backup), quiet(t)); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *cluster) startAll() {
	c.t.Helper()
	for i := range c.nodes {
		c.start(i)
	}
	for i := range c.nodes {
		c.waitForMember(i, true)
	}
}

// A backup of any node, taken during writes, has all writes that were acknowledged before, and
// shows one moment: each writer writes a number first under one key and then under another. A
// restored node can grow into a cluster.
func TestBackupUnderWrites(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	const writers = 4
	var acked [writers]int
	var mu sync.Mutex
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for w := range writers {
		wg.Go(func() {
			for n := 1; ctx.Err() == nil; n++ {
				for _, key := range []string{"first", "second"} {
					if _, err := c.nodes[l].Put(context.Background(), fmt.Appendf(nil, "%s %d", key, w), []byte(strconv.Itoa(n)), engine.Condition{}); err != nil {
						t.Error(err)
						return
					}
				}
				mu.Lock()
				acked[w] = n
				mu.Unlock()
			}
		})
	}
	for round := range 9 {
		harness.Eventually(t, "writes", func() error {
			mu.Lock()
			defer mu.Unlock()
			for _, n := range acked {
				if n < 10*(round+1) {
					return fmt.Errorf("%v", acked)
				}
			}
			return nil
		})
		mu.Lock()
		least := acked
		mu.Unlock()
		form := asJSON(t, c.backup(round%3))
		for w := range writers {
			first, second := numberIn(t, form, "first", w), numberIn(t, form, "second", w)
			if second < least[w] || first != second && first != second+1 {
				t.Errorf("the cluster had acknowledged number %[2]d of writer %[1]d, and the backup has %[3]d and %[4]d", w, least[w], first, second)
			}
		}
	}
	backup := c.backup(l)
	r := restored(t, 3, backup)
	r.startAll()
	r.sameState()
	if want, got := keysOf(asJSON(t, backup)), keysOf(asJSON(t, r.backup(1))); got != want {
		t.Errorf("restored %s, want %s", got, want)
	}
}

func numberIn(t *testing.T, form, key string, writer int) int {
	t.Helper()
	_, rest, _ := strings.Cut(form, fmt.Sprintf(`{"key":"%s %d","value":"`, key, writer))
	text, _, _ := strings.Cut(rest, `"`)
	n, err := strconv.Atoi(text)
	if err != nil {
		t.Fatalf("%s of writer %d: got %v, want a number in %s", key, writer, err, form)
	}
	return n
}

// After a restore, clients can still compare: a value keeps its ETag, and a retried write gets its
// old response. No ETag, index or term is used a second time, even if a backup is restored twice.
func TestRestoreRepeatsNoNumber(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, timeouts10s)
	keyed := c.do("PUT", c.api(0, "/kv/keyed"), "once", "Idempotency-Key: \"k\"")
	backup := c.backup(0)
	seen := map[string]string{}
	note := func(what string, a response) {
		t.Helper()
		for _, name := range []string{"ETag", "Dengine-Index"} {
			value := a.header.Get(name)
			if before := seen[name+value]; before != "" || value == "" {
				t.Errorf("%s %q belongs to both %s and %s, want a unique value that is not empty", name, value, before, what)
			}
			seen[name+value] = what
		}
	}
	for n := range 20 { // the old cluster continues
		note(fmt.Sprint("old write ", n), c.do("PUT", c.api(0, "/kv/a"), "old"))
	}
	term := c.role(0, "").Term
	for n := range 2 {
		r := restored(t, 1, backup)
		r.startAll()
		if a := r.do("GET", r.api(0, "/kv/keyed"), ""); a.header.Get("ETag") != keyed.header.Get("ETag") || a.body != `{"value":"once"}` {
			t.Errorf("got %+v, want the value of %+v", a, keyed)
		}
		if a := r.do("PUT", r.api(0, "/kv/keyed"), "once", "Idempotency-Key: \"k\""); a.header.Get("Idempotency-Replayed") != "true" || a.header.Get("ETag") != keyed.header.Get("ETag") {
			t.Errorf("a retry got %+v, want the response %+v", a, keyed)
		}
		for k := range 20 {
			note(fmt.Sprint("write ", k, " of cluster ", n), r.do("PUT", r.api(0, "/kv/a"), "new"))
		}
		if now := r.role(0, "").Term; now <= term {
			t.Errorf("after the restore: got term %d, want more than %d", now, term)
		}
		r.stop(0)
	}
}

// A truncated or changed backup is rejected with ErrBadBackup, and leaves no data.
func TestDamagedBackup(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, timeouts10s)
	for k := range 20 {
		c.put(0, fmt.Sprint("k", k), "v\xff")
	}
	whole := c.backup(0)
	form := []byte(asJSON(t, whole))
	cfg := newCluster(t, 1).configs[0]
	reject := func(what string, backup []byte) {
		t.Helper()
		if _, err := recovery.Restore(cfg, bytes.NewReader(backup), quiet(t)); !errors.Is(err, recovery.ErrBadBackup) {
			t.Errorf("Restore, %s: got %v, want ErrBadBackup", what, err)
		}
	}
	for n := 0; n < len(whole); n += 7 {
		reject(fmt.Sprintf("cut off after %d of %d bytes", n, len(whole)), whole[:n])
		changed := bytes.Clone(whole)
		changed[n] ^= 4
		reject(fmt.Sprintf("byte %d changed", n), changed)
		if _, err := recovery.CopyBackup(new(bytes.Buffer), bytes.NewReader(whole[:n]), false); !errors.Is(err, recovery.ErrBadBackup) {
			t.Errorf("CopyBackup of the first %d bytes: got %v, want ErrBadBackup", n, err)
		}
	}
	reject("longer", append(bytes.Clone(whole), 0))
	lines := bytes.SplitAfter(form, []byte("\n"))
	reject("JSON without its last line", bytes.Join(lines[:len(lines)-2], nil))
	reject("JSON that ends within a line", form[:len(form)-5])
	reject("JSON with a key twice", []byte(`{"key":"a","value":"1"}{"key":"a","value":"2"}`))
	for _, field := range []string{`"etag":"x"`, `"etag":"0"`, `"etag":"18446744073709551615"`, `"writes":0`, `"ttl":"-1s"`, `"ttl":"8761h"`, `"ttl":5`} {
		reject("JSON with "+field, []byte(`{"key":"a","value":"1",`+field+`}`))
	}
	reject("other JSON", []byte(`{"name":"a"}`))
	if _, err := recovery.Restore(cfg, bytes.NewReader(form), quiet(t)); err != nil {
		t.Errorf("Restore of a valid backup after the rejected ones: got %v, want no error", err)
	}
	if _, err := recovery.Restore(cfg, bytes.NewReader(whole), quiet(t)); err == nil || !strings.Contains(err.Error(), "in use by a node already") {
		t.Errorf("Restore into a directory with data: got %v, want an error that a node uses it", err)
	}
}

// If a node stops during a backup, the client's reader gets an error.
func TestInterruptedBackup(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	for k := range 32 { // more than the socket buffers hold
		c.put(0, fmt.Sprint("k", k), strings.Repeat("v", 1<<20))
	}
	from, err := admin.At(c.configs[0].DataDir, nil).Backup(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	if _, err := from.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	c.stop(0)
	if n, err := io.Copy(io.Discard, from); err == nil {
		t.Errorf("the backup ended after %d bytes without an error", n)
	}
}

// The JSON form is for people and other programs. It preserves all bytes of keys and values.
func TestJSONBackup(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, timeouts10s)
	for key, value := range map[string]string{"a/b": "line\n\"quoted\"", "\xff\x00": "\x00\xfe", "ü": "", "\uFFFD": "\uFFFD"} {
		if _, err := c.nodes[0].Put(t.Context(), []byte(key), []byte(value), engine.Condition{}); err != nil {
			t.Fatal(err)
		}
	}
	form := asJSON(t, c.backup(0))
	r := restored(t, 1, []byte(form))
	r.startAll()
	if got := asJSON(t, r.backup(0)); keysOf(got) != keysOf(form) || strings.Count(form, "\n") != 5 {
		t.Errorf("the backup %s became %s after a restore, want 5 lines with the same keys", form, got)
	}
	r = restored(t, 1, []byte(`{"value":"by hand","key":"a"}`))
	r.startAll()
	if a := r.do("GET", r.api(0, "/kv/a"), ""); a.body != `{"value":"by hand"}` {
		t.Errorf("GET of a key from a handwritten backup: got %+v, want the value \"by hand\"", a)
	}
}

// If the majority is lost for good, one survivor becomes a new cluster with all acknowledged writes
// in its log, and grows again. The nodes of the old cluster cannot take part with their old data.
func TestRecoverFromLostMajority(t *testing.T) {
	t.Parallel()
	for _, store := range []engine.LogStore{engine.LogStoreBolt, engine.LogStoreWAL} {
		t.Run(string(store), func(t *testing.T) {
			t.Parallel()
			recoverFromLostMajority(t, startCluster(t, 3, timeouts10s, func(cfg *engine.Config) {
				cfg.LogStore, cfg.SnapshotThreshold, cfg.SnapshotInterval, cfg.TrailingLogs = store, 20, 10*time.Millisecond, 5
			}))
		})
	}
}

func recoverFromLostMajority(t *testing.T, c *cluster) {
	l := c.leader()
	for k := range 50 {
		c.put(l, fmt.Sprint("k", k), "v")
	}
	c.sameState()
	old := c.do("PUT", c.api(l, "/kv/k0"), "v")
	want := keysOf(asJSON(t, c.backup(l)))
	survivor, stopped, running := l, c.others(l)[0], c.others(l)[1]
	cfg := c.configs[survivor]
	if _, err := recovery.OpenSurvivor(cfg, quiet(t)); err == nil || !strings.Contains(err.Error(), "is in use by process") {
		t.Errorf("OpenSurvivor of a directory in use: got %v, want an error that a process uses it", err)
	}
	c.stop(stopped)
	c.stop(survivor)
	cfg.InitialCluster = nil // the log has the addresses of the members
	s, err := recovery.OpenSurvivor(cfg, quiet(t))
	if err != nil {
		t.Fatal(err)
	}
	if s.Name != cfg.ID || s.Keys != 50 || len(s.GivenUp) != 2 || strconv.FormatUint(s.Index, 10) < old.header.Get("Dengine-Index") {
		t.Errorf("OpenSurvivor: got %+v, want %s with 50 keys, 2 members given up and the last write's index or later", s, cfg.ID)
	}
	if _, err := s.Recover(t.Context()); !errors.Is(err, recovery.ErrMemberAnswers) || !strings.Contains(err.Error(), c.configs[running].ID+" answers at") {
		t.Errorf("Recover while a member runs: got %v, want ErrMemberAnswers that names the member", err)
	}
	c.stop(running)
	cluster, err := s.Recover(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	c.start(survivor)
	c.waitForMember(survivor, true)
	if _, err := s.Recover(t.Context()); err == nil || !strings.Contains(err.Error(), "was closed") {
		t.Errorf("second Recover, while the node runs: got %v, want an error with \"was closed\"", err)
	}
	second, err := recovery.OpenSurvivor(c.configs[stopped], quiet(t))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := second.Recover(t.Context()); !errors.Is(err, recovery.ErrMemberAnswers) || !strings.Contains(err.Error(), cluster) {
		t.Errorf("second Recover of the same cluster: got %v, want ErrMemberAnswers that names cluster %s", err, cluster)
	}
	if err := second.Close(); err != nil {
		t.Fatal(err)
	}
	if got := keysOf(asJSON(t, c.backup(survivor))); got != want {
		t.Errorf("recovered %s, want %s", got, want)
	}
	if a := c.do("PUT", c.api(survivor, "/kv/k0"), "v"); a.status != 200 || len(a.header.Get("ETag")) <= len(old.header.Get("ETag")) {
		t.Errorf("PUT after the recovery: got %+v, want 200 with a longer ETag than in %+v", a, old)
	}
	c.startTogether(stopped, running) // two of three nodes of the old cluster, with their old data
	for _, i := range []int{stopped, running} {
		c.waitForReason(i, "was succeeded by another one", cluster, "empty its data directory "+c.configs[i].DataDir)
		if r := c.role(i, ""); r.SucceededBy != cluster || r.Primary || r.Ready {
			t.Errorf("role of an old node: got %+v, want succeeded by %s, neither primary nor ready", r, cluster)
		}
		if a := c.do("PUT", c.api(i, "/kv/k0"), "v"); a.status != 503 {
			t.Errorf("PUT at the old node %s: got %+v, want 503", c.configs[i].ID, a)
		}
	}
	if r := c.role(survivor, ""); !r.Primary || len(r.Members) != 1 {
		t.Errorf("role of the survivor: got %+v, want primary and the only member", r)
	}
	c.stop(stopped)
	c.stop(running)
	for _, i := range []int{stopped, running} {
		c.wipe(i)
		c.start(i)
		c.waitForMember(i, true)
	}
	c.sameState()
	if kept, _ := filepath.Glob(filepath.Join(c.configs[survivor].DataDir, "before-*", "node.json")); len(kept) != 1 {
		t.Errorf("found the old files in %v, want one directory", kept)
	}
}

// If a recovery is interrupted while it replaces the old files, the next start completes it.
func TestInterruptedRecovery(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, timeouts10s)
	c.put(0, "a", "v")
	c.stop(0)
	s, err := recovery.OpenSurvivor(c.configs[0], quiet(t))
	if err != nil {
		t.Fatal(err)
	}
	cluster, err := s.Recover(t.Context())
	if err = errors.Join(err, s.Close()); err != nil {
		t.Fatal(err)
	}
	dir := c.configs[0].DataDir
	aside, err := filepath.Glob(filepath.Join(dir, "before-*"))
	if err != nil || len(aside) != 1 {
		t.Fatalf("directories before-* after the recovery: got %v (%v), want one", aside, err)
	}
	if err := os.Mkdir(filepath.Join(dir, "successor"), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"votes", "node.json"} { // undo the last steps
		rename(t, filepath.Join(dir, name), filepath.Join(dir, "successor", name), filepath.Join(aside[0], name), filepath.Join(dir, name))
	}
	c.start(0)
	c.waitForMember(0, true)
	if got := c.nodes[0].Status().Cluster; got != cluster {
		t.Errorf("cluster %s, want %s", got, cluster)
	}
	if a := c.do("GET", c.api(0, "/kv/a"), ""); a.body != `{"value":"v"}` {
		t.Errorf("GET after the interrupted recovery: got %+v, want the value v", a)
	}
}
