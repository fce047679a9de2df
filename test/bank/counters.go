package main

import (
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/dengine/dengine/node"
)

// addCounterRoutes adds the routes that test/matrix uses, with and without a transaction. GET
// responds with a key's value. POST increments the key and responds with the new value, padded with
// as many spaces as the "pad" parameter says.
func addCounterRoutes(n *node.Node) {
	n.HandleTx("/tx/{key...}", serveInTx)
	n.HandleTx("/middleware/{key...}", serveInTx, viewFirst(n))
	n.Handle("/plain/{key...}", servePlain(n))
}

// execute performs a request to a counter route and returns the response body.
func execute(tx *node.Tx, r *http.Request) string {
	key := r.PathValue("key")
	if r.Method == http.MethodPost {
		tx.Add(key, 1)
	}
	value, _ := tx.Get(key)
	return value + strings.Repeat(" ", parseInt(r.URL.Query().Get("pad")))
}

func serveInTx(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
	io.WriteString(w, execute(tx, r))
}

// viewFirst returns middleware that reads the state before the handler runs, as authentication
// would.
func viewFirst(n *node.Node) func(http.Handler) http.Handler {
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if err := n.View(r.Context(), func(*node.Tx) error { return nil }); err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
				return
			}
			next.ServeHTTP(w, r)
		})
	}
}

// servePlain returns a handler that works for the duration in the "work" parameter before it uses
// the node. With the "length" parameter, it declares the length of its response, and with "flush" it
// sends the headers before it starts working.
func servePlain(n *node.Node) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		query := r.URL.Query()
		if _, err := io.Copy(io.Discard, r.Body); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		if query.Has("flush") {
			http.NewResponseController(w).Flush()
		}
		work, _ := time.ParseDuration(query.Get("work")) // zero if absent
		time.Sleep(work)

		transact := n.View
		if r.Method == http.MethodPost {
			transact = n.Update
		}
		var body string
		err := transact(r.Context(), func(tx *node.Tx) error {
			body = execute(tx, r)
			return nil
		})

		switch {
		case err != nil && query.Has("flush"):
			panic(http.ErrAbortHandler) // too late for an error status
		case err != nil:
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		case query.Has("length"):
			w.Header().Set("Content-Length", strconv.Itoa(len(body)))
		}
		io.WriteString(w, body)
	}
}
