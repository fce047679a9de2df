package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// clientCommand is the subcommand that runs an HTTP adapter for "make failover". The adapter
// translates each request into a single call to the official etcd client, without adding retries or
// deadlines.
const clientCommand = "etcd-client"

// runClient runs the adapter until the process is killed.
func runClient(args []string, stderr io.Writer) int {
	f := flag.NewFlagSet(clientCommand, flag.ContinueOnError)
	f.SetOutput(stderr)
	listen := f.String("listen", "", "HOST:PORT for the load")
	endpoints := f.String("endpoints", "", "HOST:PORT of all members, separated by commas")
	if err := f.Parse(args); err != nil {
		return 2
	}

	err := serveClient(*listen, strings.Split(*endpoints, ","))
	fmt.Fprintf(stderr, "%s: %v\n", clientCommand, err)
	return 1
}

// serveClient serves the adapter on the listen address. It always returns a non-nil error.
func serveClient(listen string, endpoints []string) error {
	const reconnectDelay = 100 * time.Millisecond
	client, err := clientv3.New(clientv3.Config{
		Endpoints: endpoints,
		Logger:    zap.NewNop(),
		// This is the shortest ping interval that gRPC allows. The timeout is also used as
		// TCP_USER_TIMEOUT, so the client gives up on a dead host after a second instead of staying
		// connected to it.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: time.Second,
		// With the default backoff, reconnecting to a restarted member takes several seconds.
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: reconnectDelay, Multiplier: 1, MaxDelay: reconnectDelay},
			MinConnectTimeout: time.Second,
		})},
	})
	if err != nil {
		return err
	}
	defer client.Close()

	a := etcdAdapter{client}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /kv/{key}", a.get)
	mux.HandleFunc("PUT /kv/{key}", a.put)
	return http.ListenAndServe(listen, mux)
}

// etcdAdapter implements the subset of dengine's API that the load generator uses, with etcd
// revisions as ETags.
type etcdAdapter struct{ kv clientv3.KV }

// get performs a linearizable read.
func (a etcdAdapter) get(w http.ResponseWriter, r *http.Request) {
	resp, err := a.kv.Get(r.Context(), r.PathValue("key"))
	switch {
	case err != nil:
		writeProblem(w, http.StatusBadGateway, withoutAddresses(err))
	case len(resp.Kvs) == 0:
		writeProblem(w, http.StatusNotFound, "key_not_found")
	default:
		_, _ = w.Write(resp.Kvs[0].Value) // the client will notice a broken connection
	}
}

// put writes a key. Error responses omit the Dengine-Outcome header, so the client treats the
// outcome as unknown.
func (a etcdAdapter) put(w http.ResponseWriter, r *http.Request) {
	key := r.PathValue("key")
	value, err := io.ReadAll(r.Body)
	if err != nil {
		writeProblem(w, http.StatusBadRequest, err.Error())
		return
	}

	var conditions []clientv3.Cmp
	if r.Header.Get("If-None-Match") == "*" {
		conditions = append(conditions, clientv3.Compare(clientv3.CreateRevision(key), "=", 0))
	}
	if revision, err := strconv.ParseInt(r.Header.Get("If-Match"), 10, 64); err == nil {
		conditions = append(conditions, clientv3.Compare(clientv3.ModRevision(key), "=", revision))
	}

	resp, err := a.kv.Txn(r.Context()).If(conditions...).Then(clientv3.OpPut(key, string(value))).Commit()
	switch {
	case err != nil:
		writeProblem(w, http.StatusBadGateway, withoutAddresses(err))
	case !resp.Succeeded:
		writeProblem(w, http.StatusPreconditionFailed, "precondition_failed")
	default:
		w.Header().Set("ETag", strconv.FormatInt(resp.Header.Revision, 10))
	}
}

var connectionAddresses = regexp.MustCompile(` [\d.:]+->[\d.:]+`)

// withoutAddresses strips the connection addresses from err's message so that similar errors can be
// grouped.
func withoutAddresses(err error) string { return connectionAddresses.ReplaceAllString(err.Error(), "") }

func writeProblem(w http.ResponseWriter, status int, code string) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(protocol.Problem{Code: code}) // the client will notice a broken connection
}
