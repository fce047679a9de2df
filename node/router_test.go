package node_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"testing"

	"github.com/dengine/dengine/node"
)

func TestRouterSharesTransactionOfItsRoute(t *testing.T) {
	t.Parallel()
	router := http.NewServeMux()
	router.HandleFunc("POST /put/{key}", func(_ http.ResponseWriter, r *http.Request) {
		node.RequestTx(r).Put(r.PathValue("key"), "written")
	})
	router.HandleFunc("POST /reject/{key}", func(w http.ResponseWriter, r *http.Request) {
		node.RequestTx(r).Put(r.PathValue("key"), "written")
		w.WriteHeader(http.StatusConflict)
	})
	n, url := startNode(t, node.Config{RepeatUpdates: true}, func(n *node.Node) {
		n.HandleTx("/", func(_ *node.Tx, w http.ResponseWriter, r *http.Request) { router.ServeHTTP(w, r) })
	})

	wantStatus(t, "POST /put/a", send(t, "POST", url+"/put/a"), 200)
	if got := get(t, n, "a"); got != "written" {
		t.Errorf("value after a successful request = %q, want %q", got, "written")
	}

	wantStatus(t, "POST /reject/b", send(t, "POST", url+"/reject/b"), 409)
	if got := get(t, n, "b"); got != "" {
		t.Errorf("value after a rejected request = %q, want none", got)
	}
}

func TestRequestTxPanicsOutsideTransaction(t *testing.T) {
	t.Parallel()
	_, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.Handle("/", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			defer func() { fmt.Fprint(w, recover()) }()
			node.RequestTx(r)
		}))
	})

	wantBodyContains(t, "ordinary route", send(t, "GET", url), "outside a HandleTx handler")
}

// A handler's context rules out Update only until the handler returns.
func TestUpdateIsRejectedInsideHandler(t *testing.T) {
	t.Parallel()
	inside, afterCommit := make(chan error, 1), make(chan error, 1)
	n, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("/", func(tx *node.Tx, _ http.ResponseWriter, r *http.Request) {
			inside <- n.Update(context.WithoutCancel(r.Context()), put("inside", "written"))
			tx.OnCommit(func() { afterCommit <- n.Update(r.Context(), put("after", "written")) })
		})
	})

	wantStatus(t, "POST", send(t, "POST", url), 200)

	err := <-inside
	for _, want := range []error{node.ErrInvalid, node.ErrNotApplied} {
		if !errors.Is(err, want) {
			t.Errorf("Update inside the handler returned %v, want %q", err, want)
		}
	}
	if got := get(t, n, "inside"); got != "" {
		t.Errorf("value after the rejected Update = %q, want none", got)
	}
	if err := <-afterCommit; err != nil {
		t.Errorf("Update in an OnCommit callback: %v", err)
	}
}
