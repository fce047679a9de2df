package main

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/node"
	"go.uber.org/zap"
)

const (
	dueFormat    = "20060102T150405.000" // sorts chronologically
	batchSize    = 32                    // maximum number of concurrent deliveries
	maxAttempts  = 10
	maxRedirects = 10
	callTimeout  = 5 * time.Second // shorter than the node's 10 s shutdown grace period
)

// deliverAll runs on the leader and delivers jobs as they become due. The node restarts it if it
// returns an error.
func (s *scheduler) deliverAll(ctx context.Context) error {
	for ctx.Err() == nil {
		var due map[string]string // maps index keys to job records
		err := s.node.View(ctx, func(tx *node.Tx) error {
			due = make(map[string]string)
			wait := node.ErrNotYet // by default, wait for a job to arrive
			for entry, key := range tx.Scan("due/", "") {
				at, _ := time.Parse(dueFormat, strings.Split(entry, "/")[1]) // treat an invalid time as already due
				if at.After(time.Now()) || len(due) == batchSize {
					wait = node.NotBefore(at) // wakes early if another job is scheduled ahead of this one
					break
				}
				due[entry], _ = tx.Get(key)
			}
			if len(due) == 0 {
				return wait
			}
			return nil
		})
		if err != nil {
			return err
		}

		var calls sync.WaitGroup
		results := make(chan error, len(due))
		for entry, record := range due {
			calls.Go(func() { results <- s.deliver(entry, record) })
		}
		calls.Wait()

		for range due {
			err = errors.Join(err, <-results)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// deliver makes one delivery attempt and stores the result. It uses the node's context so that a
// deployment does not interrupt the call. If the leader dies before storing the result, the next
// leader retries.
func (s *scheduler) deliver(entry, record string) error {
	ctx := s.node.Context()
	var j job
	if err := json.Unmarshal([]byte(record), &j); err != nil { // a corrupt job must not block the others
		s.node.Log().Error("skipping corrupt job", zap.String("entry", entry), zap.Error(err))
		return s.node.Update(ctx, func(tx *node.Tx) error { tx.Delete(entry); return nil })
	}

	j.Attempts++
	switch {
	case j.call(ctx):
		j.State = "delivered"
	case j.Attempts >= maxAttempts:
		j.State = "failed"
	default:
		j.At = time.Now().Add(time.Second << (j.Attempts - 1)).UTC()
	}

	return s.node.Update(ctx, func(tx *node.Tx) error {
		if _, ok := tx.Get(entry); ok { // unless another leader has already handled it
			tx.Delete(entry)
			j.store(tx)
			tx.OnCommit(s.attempts.WithLabelValues(j.State).Inc)
		}
		return nil
	})
}

// call posts a job's body and reports whether the receiver accepted it.
func (j *job) call(ctx context.Context) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, j.URL, strings.NewReader(j.Body))
	if err != nil {
		return false
	}
	req.Header.Set("Idempotency-Key", j.User+"/"+j.ID) // lets the receiver recognise a retry

	resp, err := (&http.Client{Timeout: callTimeout, CheckRedirect: followOnlyPosts}).Do(req)
	if err != nil {
		return false
	}
	resp.Body.Close()
	return resp.StatusCode >= http.StatusOK && resp.StatusCode < http.StatusMultipleChoices
}

// followOnlyPosts follows 307 and 308 redirects, which preserve the body. A 301, 302 or 303 would
// turn the request into a GET, which could succeed without delivering anything.
func followOnlyPosts(next *http.Request, via []*http.Request) error {
	if next.Method != http.MethodPost || len(via) >= maxRedirects {
		return http.ErrUseLastResponse
	}
	return nil
}
