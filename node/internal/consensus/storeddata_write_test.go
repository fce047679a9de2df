package consensus_test

import (
	"archive/zip"
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus/recovery"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/test/harness"
)

// writeStoredData runs a cluster, and saves what it stored as base.zip and a description as base.txt.
// It never replaces an archive.
func writeStoredData(t *testing.T, base string) {
	t.Helper()
	if _, err := os.Stat(base + ".zip"); err == nil {
		t.Fatalf("%s.zip already exists, and stored data is never regenerated", base)
	}

	tokens, _ := clustertest.TokensFile(t, "- - read: write: admin")
	c := startCluster(t, 4, threeInitialMembers, clustertest.Timeouts10s, func(cfg *engine.Config) {
		cfg.Learner = cfg.Name == "n4"
		cfg.Tokens = tokens
	})
	c.waitForMember(3, false)
	c.makeLeader(0)
	c.commitEveryOperation("before/", 1)
	c.putLargeValues("before/")
	c.WaitForSameState()
	failOn(t, c.Nodes[1].Group.TakeSnapshot())

	failOn(t, c.Nodes[0].Group.TransferLeadership(t.Context(), "n3"))
	c.remove(3, c.Leader())
	c.Stop(3)
	c.commitEveryOperation("after/", 2)
	c.putLargeValues("after/")
	c.WaitForSameState()
	dir := t.TempDir()
	failOn(t, os.WriteFile(filepath.Join(dir, storedBinary), c.backup(1), 0o600))
	c.StopAll()

	survivor := must(recovery.OpenSurvivor(c.Configs[0], nil))(t)
	must(survivor.Recover(t.Context()))(t)
	failOn(t, survivor.Close())
	c.Start(0)
	c.Get(c.Leader(), "after/plain", clustertest.Linearizable)
	c.Stop(0)
	failOn(t, os.CopyFS(filepath.Join(dir, storedIdle), os.DirFS(c.Configs[0].DataDir)))

	c.Start(0)
	c.Put(c.Leader(), "recovered", "yes")
	c.putLargeValues("recovered/")
	c.Start(1)
	harness.Eventually(t, "n2 to be fenced", func() error {
		_, err := os.Stat(filepath.Join(c.Configs[1].DataDir, "succeeded.json"))
		return err
	})

	// Copy n1's directory while it is idle, as a crash would leave it.
	failOn(t, os.Remove(filepath.Join(c.Configs[0].DataDir, "admin.sock")))
	failOn(t, os.Remove(filepath.Join(c.Configs[0].DataDir, "kv.sock")))
	failOn(t, os.CopyFS(filepath.Join(dir, storedRecovered), os.DirFS(c.Configs[0].DataDir)))
	c.StopAll()

	failOn(t, os.CopyFS(filepath.Join(dir, storedMember), os.DirFS(c.Configs[1].DataDir)))
	var archive bytes.Buffer
	w := zip.NewWriter(&archive)
	failOn(t, errors.Join(w.AddFS(os.DirFS(dir)), w.Close()))
	failOn(t, os.WriteFile(base+".txt", []byte(describeStoredData(t, dir)), 0o644))
	failOn(t, os.WriteFile(base+".zip", archive.Bytes(), 0o644))
}

// putLargeValues writes a value that is too large for the journal's ring, and then one that format 6 would
// still have put there.
func (c *cluster) putLargeValues(prefix string) {
	c.T.Helper()
	for _, size := range []int{300_000, 100_000} {
		key := fmt.Sprint(prefix, "large/", size)
		c.Put(c.Leader(), key, strings.Repeat(key, size/len(key)))
	}
}

// commitEveryOperation commits each kind of command, condition, change and deduplication ID, on keys
// under prefix. The leader has already logged the start of its term and the quota.
func (c *cluster) commitEveryOperation(prefix string, id byte) {
	t := c.T
	t.Helper()
	leader := c.Nodes[c.Leader()].Group
	commit := func(commands ...kv.Command) kv.Result {
		t.Helper()
		batch := leader.NewBatch()
		for _, cmd := range commands {
			failOn(t, batch.Add(&cmd))
		}
		return must(batch.Commit(t.Context()))(t)[0]
	}
	key := func(name string) []byte { return []byte(prefix + name) }
	put := func(name, value string, dedup kv.DedupID) kv.Command {
		return kv.Command{Op: kv.OpPut, Key: key(name), Value: []byte(value), ID: dedup}
	}
	putIf := func(name string, kind kv.CondKind, revs ...uint64) kv.Command {
		return kv.Command{Op: kv.OpPut, Key: key(name), Value: []byte("set"), Cond: kv.Condition{Kind: kind, Revs: revs}}
	}
	session, closed := kv.SessionID{id, 1}, kv.SessionID{id, 2}
	inSession := func(n uint64) kv.DedupID { return kv.DedupID{Session: session, Sequence: n} }
	withKey := func(name string) kv.DedupID {
		return kv.DedupID{Scope: kv.Scope{id, 3}, Key: []byte(name), Fingerprint: kv.Fingerprint{id, 4}}
	}

	commit(kv.Command{Op: kv.OpTokens}, kv.Command{Op: kv.OpTokens, Required: true})
	commit(kv.Command{Op: kv.OpFormat, Format: kv.FormatNewest},
		kv.Command{Op: kv.OpMemberName, Key: []byte{'a', '0' + id}, Allowed: true},
		kv.Command{Op: kv.OpMemberName, Key: []byte{'r', '0' + id}},
		kv.Command{Op: kv.OpOpenSession, ID: kv.DedupID{Session: session}},
		kv.Command{Op: kv.OpOpenSession, ID: kv.DedupID{Session: closed}})

	first := commit(put("plain", "one", kv.DedupID{}), put("\xff\x00", "\x00\xfe", kv.DedupID{}), put("empty", "", kv.DedupID{}),
		put("tree/a", "a", kv.DedupID{}), put("tree/b", "b", kv.DedupID{}), put("doomed", "x", kv.DedupID{}),
		kv.Command{Op: kv.OpPut, Key: key("lock"), Value: []byte("holder"), TTL: uint64(time.Hour)},
		kv.Command{Op: kv.OpPut, Key: key("expired"), TTL: 1})
	commit(kv.Command{Op: kv.OpTick})
	commit(putIf("plain", kv.CondNoMatch, first.Rev), putIf("plain", kv.CondMatch, 1, first.Rev),
		putIf("missing", kv.CondExists), putIf("created", kv.CondAbsent))

	both := withKey("both")
	both.Session, both.Sequence = session, 2
	commit(put("session", "1", inSession(1)))
	commit(put("both", "1", both))
	commit(put("closed", "1", kv.DedupID{Session: closed, Sequence: 1}))
	commit(put("series", "1", withKey(kv.SeriesPrefix+"s:1:x")))
	commit(put("series", "5", withKey(kv.SeriesPrefix+"s:5:y")))
	commit(kv.Command{Op: kv.OpDelete, Key: key("doomed"), ID: withKey("delete")})
	commit(kv.Command{Op: kv.OpDelete, Key: key("plain"), Cond: kv.Condition{Kind: kv.CondMatch, Revs: []uint64{1}}, ID: inSession(3)})

	commit(kv.Command{Op: kv.OpTxn, ID: withKey("txn"), Txn: &kv.Txn{
		Checksum: 7,
		Checks: []kv.Check{
			{Range: kv.Range{Key: prefix + "tree/a"}, Summary: kv.ExistingKey(first.Rev + 3)},
			{Range: kv.Range{Key: prefix, IsPrefix: true, Start: prefix + "t", Last: prefix + "u"}, Summary: kv.Summary{Count: 2}},
		},
		Changes: []kv.Change{
			{Kind: kv.ChangePut, Key: key("txn"), Value: []byte("v"), TTL: uint64(2 * time.Hour)},
			{Kind: kv.ChangeDelete, Key: key("closed")},
			{Kind: kv.ChangeAdd, Key: key("counter"), Delta: -3},
			{Kind: kv.ChangeDeletePrefix, Key: key("tree/")},
			{Kind: kv.ChangeTouch, Key: key("lock"), TTL: uint64(3 * time.Hour)},
		},
	}})
	commit(kv.Command{Op: kv.OpTxn, ID: inSession(4), Txn: &kv.Txn{Optimistic: true, Checksum: 8, Response: []byte("kept")}})
	shared := withKey("shared")
	shared.Shared = true
	commit(kv.Command{Op: kv.OpTxn, ID: shared, Txn: &kv.Txn{Optimistic: true, Checksum: 10, Response: []byte("shared")}})
	for _, number := range []byte{1, 2} { // a shared series whose sender changes
		shared.Key = fmt.Appendf(nil, "%sshared%d:%d", kv.SeriesPrefix, id, number)
		shared.Scope = kv.Scope{id, 5, number}
		commit(put("renewed", "1", shared))
	}
	large := bytes.Repeat([]byte("r"), 257)
	commit(kv.Command{Op: kv.OpTxn, ID: inSession(5), Txn: &kv.Txn{Optimistic: true, Checksum: 9, Response: large}})
	commit(kv.Command{Op: kv.OpRenewSession, ID: kv.DedupID{Session: session}, Delivered: []uint64{4, 5}},
		kv.Command{Op: kv.OpCloseSession, ID: kv.DedupID{Session: closed}})

	forwarded := put("forwarded", "by a follower", kv.DedupID{})
	must(c.Nodes[1].Group.Commit(t.Context(), &forwarded, nil))(t)
}
