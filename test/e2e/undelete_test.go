package e2e

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/test/harness"
)

var undeleteKeys = flag.Int("undelete-keys", 20_000, "number of keys that TestDeletedPrefixCanBeImported deletes")

// A prefix is deleted and imported from a backup, with TLS and a token that is limited to the prefix.
// Meanwhile, other clients keep writing and the leader is killed.
func TestDeletedPrefixCanBeImported(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	adminLine, adminSecret, adminErr := access.New("admin", "read:", "write:")
	shopLine, shopSecret, shopErr := access.New("shop", "read:shop/", "write:shop/")
	tokens := filepath.Join(dir, "tokens")
	if err := errors.Join(adminErr, shopErr, os.WriteFile(tokens, []byte(adminLine+"\n"+shopLine), 0o600)); err != nil {
		t.Fatal(err)
	}
	args := []string{"--tokens", tokens}
	c := harness.Start(t, harness.Options{TLS: true, NodeArgs: append(args, "--tls", "on"), LBArgs: args})

	caDir := filepath.Join(c.Certs, "lb")
	db, err := client.New(client.Config{URLs: []string{c.Frontend}, Certs: caDir, Token: adminSecret, Timeout: harness.WaitTimeout})
	if err != nil {
		t.Fatal(err)
	}
	run := func(want string, args ...string) {
		cmd := exec.CommandContext(t.Context(), filepath.Join(harness.Programs(t), "dengine-node"), args...)
		cmd.Env = append(os.Environ(), "DENGINE_URL="+c.Frontend, "DENGINE_CERTS="+caDir, "DENGINE_TOKEN="+shopSecret)
		cmd.Stderr = t.Output()
		if out, err := cmd.Output(); err != nil || string(out) != want {
			t.Errorf("%q: output = %q, error = %v; want %q", args, out, err, want)
		}
	}

	putRandomValues(t, db, "shop/", *undeleteKeys)
	putRandomValues(t, db, "shopping/", 100)
	backup := filepath.Join(dir, "backup")
	run("", "backup", "--at", c.Leader().Dir, "--out", backup)
	putRandomValues(t, db, "shopping/", 200)
	deleted, others := listItems(t, db, "shop/"), listItems(t, db, "shopping/")

	defer incrementCounters(t, db)()
	run(fmt.Sprintf("deleted %d keys\n", len(deleted)), "kv", "delete", "--prefix", "shop/")

	leader := c.Leader()
	var importing sync.WaitGroup
	importing.Go(func() {
		run(fmt.Sprintf("wrote %d keys; skipped 0 existing and 0 expired\n", len(deleted)), "kv", "import", "--prefix", "shop/", backup)
	})
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	if _, err := db.Wait(ctx, "shop/0", 0); err != nil {
		t.Errorf("waiting for the first imported key: %v", err)
	}
	leader.Kill()
	importing.Wait()

	sameValue := func(a, b client.Item) bool { return a.Value == b.Value }
	if got := listItems(t, db, "shop/"); !maps.EqualFunc(got, deleted, sameValue) {
		t.Errorf("the %d imported keys differ from the %d deleted ones", len(got), len(deleted))
	}
	if !maps.Equal(listItems(t, db, "shopping/"), others) {
		t.Error("keys outside the prefix were changed")
	}
}

// putRandomValues stores binary values in count keys under prefix.
func putRandomValues(t *testing.T, db *client.Client, prefix string, count int) {
	var ops []client.Op
	for i := range count {
		value := make([]byte, rand.N(200))
		for j := range value {
			value[j] = byte(rand.N(256))
		}
		ops = append(ops, client.Put(prefix+strconv.Itoa(i), string(value), 0))
	}

	for batch := range slices.Chunk(ops, 2000) {
		if _, err := db.Do(t.Context(), batch...); err != nil {
			t.Fatal(err)
		}
	}
}

func listItems(t *testing.T, db *client.Client, prefix string) map[string]client.Item {
	items := make(map[string]client.Item)
	for item, err := range db.List(t.Context(), prefix) {
		if err != nil {
			t.Fatal(err)
		}
		items[item.Key] = item
	}
	return items
}

// incrementCounters writes in the background until stop is called. It fails the test unless every
// write succeeds and is applied once.
func incrementCounters(t *testing.T, db *client.Client) (stop func()) {
	var stopped atomic.Bool
	var writers sync.WaitGroup
	for i := range 8 {
		writers.Go(func() {
			for want := int64(1); !stopped.Load(); want++ {
				if sum, err := db.Add(t.Context(), "counter/"+strconv.Itoa(i), 1); err != nil || sum != want {
					t.Errorf("counter %d = %d, error = %v; want %d", i, sum, err, want)
					return
				}
			}
		})
	}

	return func() {
		stopped.Store(true)
		writers.Wait()
	}
}
