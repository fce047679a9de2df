package node_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

const droppedWrite = "dropped a write"

func TestWritesToFinishedTxAreLogged(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.WarnLevel)
	n, _ := startNode(t, node.Config{Log: zap.New(core)}, nil)

	for name, write := range map[string]func(*node.Tx){
		"Put":          func(tx *node.Tx) { tx.Put("k", "1") },
		"PutWithTTL":   func(tx *node.Tx) { tx.PutWithTTL("k", "1", time.Hour) },
		"Touch":        func(tx *node.Tx) { tx.Touch("k", time.Hour) },
		"Add":          func(tx *node.Tx) { tx.Add("k", 1) },
		"AddWithTTL":   func(tx *node.Tx) { tx.AddWithTTL("k", 1, time.Hour) },
		"Delete":       func(tx *node.Tx) { tx.Delete("k") },
		"DeletePrefix": func(tx *node.Tx) { tx.DeletePrefix("k") },
		"OnCommit":     func(tx *node.Tx) { tx.OnCommit(func() {}) },
	} {
		err := n.Update(t.Context(), func(tx *node.Tx) error {
			write(tx) // in time, so not logged
			tx.OnCommit(func() { write(tx) })
			return nil
		})
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}

		entries := logs.FilterMessageSnippet(droppedWrite).All()
		logs.TakeAll()
		if len(entries) != 1 {
			t.Fatalf("%s: %d dropped writes were logged, want 1", name, len(entries))
		}
		if at := fmt.Sprint(entries[0].ContextMap()["at"]); !strings.Contains(at, "latewrite_test.go:") {
			t.Errorf("%s: the log blames %q, want a line of this file", name, at)
		}
	}
}

func TestWriteToTxKeptFromViewIsLogged(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.WarnLevel)
	n, _ := startNode(t, node.Config{Log: zap.New(core)}, nil)

	var kept *node.Tx
	if err := n.View(t.Context(), func(tx *node.Tx) error { kept = tx; return nil }); err != nil {
		t.Fatal(err)
	}
	kept.Put("k", "1")

	if got := logs.FilterMessageSnippet(droppedWrite).Len(); got != 1 {
		t.Errorf("%d dropped writes were logged, want 1", got)
	}
}

// recordingT is a testing.TB that keeps its log.
type recordingT struct {
	testing.TB
	log *harness.Buffer
}

func (t recordingT) Logf(format string, args ...any) { fmt.Fprintf(t.log, format, args...) }

func TestNodetestShowsDroppedWritesUntilTestEnds(t *testing.T) {
	t.Parallel()
	var log harness.Buffer
	kept := make(chan *node.Tx, 100)

	t.Run("the service's test", func(t *testing.T) {
		c := nodetest.Start(recordingT{t, &log}, func(n *node.Node) {
			n.HandleTx("POST /keep", func(tx *node.Tx, _ http.ResponseWriter, _ *http.Request) { kept <- tx })
		})
		wantStatus(t, "POST /keep", send(t, "POST", c.URL+"/keep"), http.StatusOK)

		(<-kept).Put("k", "during the test")
		if got := strings.Count(log.String(), droppedWrite); got != 1 {
			t.Errorf("the test's log has %d dropped writes, want 1", got)
		}
	})

	harness.Receive(t, "the handler's second run", kept).Put("k", "after the test")
	if got := strings.Count(log.String(), droppedWrite); got != 1 {
		t.Errorf("after the test ended, its log has %d dropped writes, want 1, because t.Log would panic", got)
	}
}
