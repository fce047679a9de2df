package consensus_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus/recovery"
	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// backup takes a backup on node i.
func (c *cluster) backup(i int) []byte {
	c.T.Helper()
	var out bytes.Buffer
	b, err := c.Nodes[i].Group.Backup(c.T.Context())
	if err != nil {
		c.T.Fatal(err)
	}
	if err := backup.Write(c.T.Context(), &out, b.Lineage, b.State); err != nil {
		c.T.Fatal(err)
	}
	return out.Bytes()
}

// toJSON converts a backup to JSON.
func toJSON(t *testing.T, backup []byte) string {
	t.Helper()
	var out bytes.Buffer
	if _, err := recovery.CopyBackup(&out, bytes.NewReader(backup), true); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

// withoutHeader strips the header line from a JSON backup, leaving only the keys.
func withoutHeader(jsonBackup string) string {
	_, keys, _ := strings.Cut(jsonBackup, "\n")
	return keys
}

// restoreCluster returns a new, unstarted cluster of n nodes, with the first node's data directory
// restored from backup.
func restoreCluster(t *testing.T, n int, backup []byte, configure ...func(*engine.Config)) *cluster {
	t.Helper()
	c := newCluster(t, n, append(configure, clustertest.Timeouts10s)...)
	if _, err := recovery.Restore(t.Context(), c.Configs[0], bytes.NewReader(backup), clustertest.QuietLogger(t)); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *cluster) startAll() {
	c.T.Helper()
	for i := range c.Nodes {
		c.Start(i)
	}
	for i := range c.Nodes {
		c.waitForMember(i, true)
	}
}

// A backup taken on any node during writes must include every previously acknowledged write and
// reflect a single point in time. To check this, each writer stores a counter under one key and
// then under a second.
func TestBackupIsConsistentDuringWrites(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	l := c.Leader()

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
					_, err := clustertest.Put(context.Background(), c.Nodes[l],
						fmt.Appendf(nil, "%s %d", key, w), []byte(strconv.Itoa(n)), engine.Condition{})
					if err != nil {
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
		harness.Eventually(t, "every writer to make progress", func() error {
			mu.Lock()
			defer mu.Unlock()
			for _, n := range acked {
				if n < 10*(round+1) {
					return fmt.Errorf("acknowledged writes per writer: %v", acked)
				}
			}
			return nil
		})

		mu.Lock()
		minAcked := acked
		mu.Unlock()
		jsonBackup := toJSON(t, c.backup(round%3))
		for w := range writers {
			first, second := parseCounter(t, jsonBackup, "first", w), parseCounter(t, jsonBackup, "second", w)
			if second < minAcked[w] {
				t.Errorf("writer %d: counter in the backup = %d, want at least the acknowledged value %d", w, second, minAcked[w])
			}
			if first != second && first != second+1 {
				t.Errorf("the backup is inconsistent: the first counter of writer %d is %d, want %d or %d", w, first, second, second+1)
			}
		}
	}

	// A node restored from the backup can grow into a full cluster.
	backup := c.backup(l)
	r := restoreCluster(t, 3, backup)
	r.startAll()
	r.WaitForSameState()
	if diff := cmp.Diff(withoutHeader(toJSON(t, backup)), withoutHeader(toJSON(t, r.backup(1)))); diff != "" {
		t.Errorf("restored keys differ from the backup (-want +got):\n%s", diff)
	}
}

func parseCounter(t *testing.T, jsonBackup, key string, writer int) int {
	t.Helper()
	_, rest, _ := strings.Cut(jsonBackup, fmt.Sprintf(`{"key":"%s %d","value":"`, key, writer))
	text, _, _ := strings.Cut(rest, `"`)
	n, err := strconv.Atoi(text)
	if err != nil {
		t.Fatalf("parse writer %d's %s counter: %v; backup:\n%s", writer, key, err, jsonBackup)
	}
	return n
}

// Without a quorum, a backup only succeeds if the caller accepts stale data. It must cover the
// whole log, even though a restarted node doesn't know which entries are committed.
func TestBackupWorksWithoutQuorumIfStaleDataIsAllowed(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2, clustertest.Timeouts300ms, func(cfg *engine.Config) { cfg.ReadTimeout = time.Second })
	c.Put(c.Leader(), "a", "survives")
	c.Stop(0)
	c.Stop(1)
	c.Start(0)

	node := admin.NewClient(c.Configs[0].DataDir, nil)
	if _, err := node.Backup(t.Context(), false); err == nil || !strings.Contains(err.Error(), "--stale") {
		t.Errorf("backup without a quorum: error = %v, want one that suggests --stale", err)
	}

	var text bytes.Buffer
	harness.Eventually(t, "a stale backup", func() error {
		stream, err := node.Backup(t.Context(), true)
		if err != nil {
			return err
		}
		defer stream.Close()
		_, err = recovery.CopyBackup(&text, stream, true)
		return err
	})
	if !strings.Contains(text.String(), `{"key":"a","value":"survives"`) {
		t.Errorf("backup taken with --stale = %s, want it to contain the key written earlier", &text)
	}
}

// An ETag from a deleted cluster must not match anything in the empty cluster that replaces it.
func TestNewClusterDoesNotReuseETags(t *testing.T) {
	t.Parallel()
	var etags [2]string
	for i := range etags {
		c := startCluster(t, 1, clustertest.Timeouts10s)
		etags[i] = c.Do("PUT", c.API(0, "/kv/lock"), "holder").Header.Get("ETag")
	}

	if etags[0] == etags[1] {
		t.Errorf("the first writes in two separate clusters both have ETag %s, want different ETags", etags[0])
	}
}

// After a restore, values keep their ETags and retried writes receive their original responses.
// ETags, indexes and terms are never reused, even if the same backup is restored twice. ETags keep
// increasing, so fencing tokens remain valid.
func TestRestoreDoesNotReuseETagsIndexesOrTerms(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, clustertest.Timeouts10s)
	original := c.Do("PUT", c.API(0, "/kv/keyed"), "once", "Idempotency-Key: \"k\"")
	backup := c.backup(0)

	seen := map[string]string{}
	var highest uint64
	checkUnique := func(what string, resp clustertest.Response) {
		t.Helper()
		revision, err := strconv.ParseUint(strings.Trim(resp.Header.Get("ETag"), `"`), 10, 64)
		if err != nil {
			t.Errorf("%s: parse ETag: %v", what, err)
		} else if revision <= highest {
			t.Errorf("%s: ETag = %d, want more than %d", what, revision, highest)
		}
		highest = revision

		for _, name := range []string{"ETag", "Dengine-Index"} {
			value := resp.Header.Get(name)
			if value == "" {
				t.Errorf("%s: %s header is missing", what, name)
			} else if before := seen[name+value]; before != "" {
				t.Errorf("%s: the %s header is %s, the same as for %s; want a new value", what, name, value, before)
			}
			seen[name+value] = what
		}
	}

	// The original cluster keeps accepting writes after the backup.
	for n := range 20 {
		checkUnique(fmt.Sprint("old write ", n), c.Do("PUT", c.API(0, "/kv/a"), "old"))
	}
	term := c.Role(0, "").Term

	for n := range 2 {
		r := restoreCluster(t, 1, backup)
		r.startAll()

		read := r.Do("GET", r.API(0, "/kv/keyed"), "")
		wantBody(t, "GET after restore", read, `{"value":"once"}`)
		wantHeader(t, "GET after restore", read, "ETag", original.Header.Get("ETag"))

		retry := r.Do("PUT", r.API(0, "/kv/keyed"), "once", "Idempotency-Key: \"k\"")
		wantHeader(t, "PUT retried after restore", retry, "Idempotency-Replayed", "true")
		wantHeader(t, "PUT retried after restore", retry, "ETag", original.Header.Get("ETag"))

		for k := range 20 {
			checkUnique(fmt.Sprint("write ", k, " of cluster ", n), r.Do("PUT", r.API(0, "/kv/a"), "new"))
		}
		if got := r.Role(0, "").Term; got <= term {
			t.Errorf("term after restore = %d, want more than %d", got, term)
		}
		r.Stop(0)
	}
}

// A truncated or corrupt backup is rejected with ErrBadBackup and leaves no data behind.
func TestCorruptBackupIsRejected(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, clustertest.Timeouts10s)
	for k := range 20 {
		c.Put(0, fmt.Sprint("k", k), "v\xff")
	}
	valid := c.backup(0)
	jsonBackup := []byte(toJSON(t, valid))

	cfg := newCluster(t, 1).Configs[0]
	wantRejected := func(what string, backup []byte) {
		t.Helper()
		if _, err := recovery.Restore(t.Context(), cfg, bytes.NewReader(backup), clustertest.QuietLogger(t)); !errors.Is(err, recovery.ErrBadBackup) {
			t.Errorf("%s: Restore error = %v, want ErrBadBackup", what, err)
		}
	}

	for n := 0; n < len(valid); n += 7 {
		wantRejected(fmt.Sprintf("truncated to %d of %d bytes", n, len(valid)), valid[:n])
		corrupt := bytes.Clone(valid)
		corrupt[n] ^= 4
		wantRejected(fmt.Sprintf("byte %d corrupted", n), corrupt)
		_, err := recovery.CopyBackup(new(bytes.Buffer), bytes.NewReader(valid[:n]), false)
		if !errors.Is(err, recovery.ErrBadBackup) {
			t.Errorf("CopyBackup of the first %d bytes: got %v, want ErrBadBackup", n, err)
		}
	}
	wantRejected("trailing byte", append(bytes.Clone(valid), 0))

	lines := bytes.SplitAfter(jsonBackup, []byte("\n"))
	wantRejected("JSON without its last line", bytes.Join(lines[:len(lines)-2], nil))
	wantRejected("JSON truncated mid-line", jsonBackup[:len(jsonBackup)-5])
	wantRejected("JSON with a duplicate key", []byte(`{"key":"a","value":"1"}{"key":"a","value":"2"}`))
	for _, field := range []string{
		`"etag":"x"`, `"etag":"0"`, `"etag":"18446744073709551615"`, `"writes":0`, `"ttl":"-1s"`, `"ttl":"8761h"`, `"ttl":5`,
	} {
		wantRejected("JSON with "+field, []byte(`{"key":"a","value":"1",`+field+`}`))
	}
	wantRejected("unrelated JSON", []byte(`{"name":"a"}`))

	if _, err := recovery.Restore(t.Context(), cfg, bytes.NewReader(jsonBackup), clustertest.QuietLogger(t)); err != nil {
		t.Errorf("restoring a valid backup after several corrupt ones failed: %v", err)
	}

	_, err := recovery.Restore(t.Context(), cfg, bytes.NewReader(valid), clustertest.QuietLogger(t))
	wantErrorContains(t, "Restore into a non-empty directory", err, "already in use by a node")
}

func TestBackupFailsIfNodeStops(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	for k := range 32 { // enough to overflow the socket buffers
		c.Put(0, fmt.Sprint("k", k), strings.Repeat("v", 1<<20))
	}

	stream, err := admin.NewClient(c.Configs[0].DataDir, nil).Backup(t.Context(), false)
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	if _, err := stream.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}

	c.Stop(0)
	if n, err := io.Copy(io.Discard, stream); err == nil {
		t.Errorf("reading an interrupted backup reached a clean EOF after %d bytes, want an error", n)
	}
}

// JSON backups are meant to be read and written by people and other tools, but must still preserve
// arbitrary bytes in keys and values.
func TestJSONBackupRoundTrips(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, clustertest.Timeouts10s)
	for key, value := range map[string]string{"a/b": "line\n\"quoted\"", "\xff\x00": "\x00\xfe", "ü": "", "\uFFFD": "\uFFFD"} {
		if _, err := clustertest.Put(t.Context(), c.Nodes[0], []byte(key), []byte(value), engine.Condition{}); err != nil {
			t.Fatal(err)
		}
	}

	jsonBackup := toJSON(t, c.backup(0))
	r := restoreCluster(t, 1, []byte(jsonBackup))
	r.startAll()
	if got := strings.Count(jsonBackup, "\n"); got != 5 {
		t.Errorf("backup has %d lines, want 5 (a header and 4 keys):\n%s", got, jsonBackup)
	}
	if diff := cmp.Diff(withoutHeader(jsonBackup), withoutHeader(toJSON(t, r.backup(0)))); diff != "" {
		t.Errorf("restored keys differ from the backup (-want +got):\n%s", diff)
	}

	r = restoreCluster(t, 1, []byte(`{"value":"by hand","key":"a"}`))
	r.startAll()
	wantBody(t, "GET after restoring a handwritten backup", r.Do("GET", r.API(0, "/kv/a"), ""), `{"value":"by hand"}`)
}
