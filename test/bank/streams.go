package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/dengine/dengine/node"
)

// heartbeat is how often a quiet stream repeats its message, so that the balancer doesn't time it out.
const heartbeat = 20 * time.Second

// addStreamRoutes adds the streams that test/matrix uses. Each sends the node's name and a key's value,
// separated by a space, at once and after every change.
//
// With the "detached" parameter, a stream behaves as if a task fed it: its node never ends it for being
// out of touch, so only the balancer can.
func addStreamRoutes(n *node.Node) {
	n.Handle("GET /events/{key}", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		follow(n, r, func(message string) error {
			fmt.Fprintf(w, "data: %s\n\n", message)
			return http.NewResponseController(w).Flush()
		})
	}))

	n.Handle("GET /socket/{key}", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn, _, err := acceptWebSocket(w, r)
		if err != nil {
			return
		}
		defer conn.Close()

		follow(n, r, func(message string) error {
			const finalTextFrame = 0x81
			_, err := io.WriteString(conn, string([]byte{finalTextFrame, byte(len(message))})+message)
			return err
		})
	}))
}

// follow calls send with each message until the stream has to end. The client reconnects, whatever
// the reason.
func follow(n *node.Node, r *http.Request, send func(message string) error) {
	parent := r.Context()
	if r.URL.Query().Has("detached") {
		parent = context.Background()
	}
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	defer context.AfterFunc(r.Context(), cancel)()
	defer context.AfterFunc(n.Stopping(), cancel)()

	for {
		beat, stop := context.WithTimeout(ctx, heartbeat)
		err := n.Watch(beat, func(tx *node.Tx) error {
			value, _ := tx.Get(r.PathValue("key"))
			return send(n.Name() + " " + value)
		})
		stop()
		if !errors.Is(err, context.DeadlineExceeded) {
			return
		}
	}
}
