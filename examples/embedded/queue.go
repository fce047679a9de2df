package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/dengine/dengine/node"
)

// queue stores each job under a key that starts with "job/" and the time, so that the keys are in the order of arrival.
type queue struct{ node *node.Node }

func newQueue(n *node.Node) http.Handler {
	q, mux := queue{n}, http.NewServeMux()
	mux.HandleFunc("POST /jobs", q.add)
	mux.HandleFunc("POST /jobs/next", q.next)
	return mux
}

// add adds a job at the end of the queue. A client without a response can repeat the request with the same Idempotency-Key: the
// job is added only once.
func (q queue) add(w http.ResponseWriter, r *http.Request) {
	job, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 1<<20))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	_, err = q.node.Do(r.Context(), node.Write{
		Key:   fmt.Appendf(nil, "job/%020d/%s", time.Now().UnixNano(), rand.Text()),
		Value: job,
		// The job is part of the identity, so that two different jobs with the same Idempotency-Key are both added.
		Identity: node.Identity{Key: []byte(r.Header.Get("Idempotency-Key")), Scope: job},
	})
	switch {
	case err == nil, errors.Is(err, node.ErrKeyReused): // reused: an earlier request has added the job, with an earlier time in its key
		w.WriteHeader(http.StatusCreated)
	default:
		q.fail(w, err)
	}
}

// next removes the first job and returns it. Each job goes to one client only.
func (q queue) next(w http.ResponseWriter, r *http.Request) {
	job, err := q.take(r.Context())
	switch {
	case err != nil:
		q.fail(w, err)
	case job == nil:
		w.WriteHeader(http.StatusNoContent)
	default:
		_, _ = w.Write(job.Value)
	}
}

// take removes and returns the first job, or returns nil if the queue is empty.
func (q queue) take(ctx context.Context) (*node.Item, error) {
	for {
		first, err := q.node.Scan(ctx, node.Range{Prefix: []byte("job/"), Limit: 1}, node.ReadOptions{})
		if err != nil || len(first.Items) == 0 {
			return nil, err
		}
		job := first.Items[0]
		res, err := q.node.Delete(ctx, []byte(job.Key), node.IfMatch(job.ETag))
		if err != nil {
			return nil, err
		}
		if !res.Failed { // otherwise, another client has taken this job
			return &job, nil
		}
	}
}

// fail sends an error response, with the outcome of the request. If the outcome is not-applied, dengine-lb sends the request again
// to the next leader, so that the client does not see the error.
func (q queue) fail(w http.ResponseWriter, err error) {
	status, outcome := http.StatusServiceUnavailable, "not-applied"
	switch {
	case errors.Is(err, node.ErrUnknown):
		status, outcome = http.StatusGatewayTimeout, "unknown"
	case errors.Is(err, node.ErrBadInput): // another leader would reject the request too
		status = http.StatusBadRequest
	}
	w.Header().Set("Dengine-Outcome", outcome)
	http.Error(w, err.Error(), status)
}
