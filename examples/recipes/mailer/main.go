// Mailer runs a job queue's workers inside the nodes. See docs/guides/recipes.md.
//
// A worker always takes the first unclaimed job. Later jobs therefore wait if failing jobs keep every
// worker busy until their claims expire, or if a job's key is too long to have "locks/" prepended.
package main

import (
	"context"
	"time"

	"github.com/dengine/dengine/node"
)

// claimTime is how long a worker has for a job. After that, another worker may take the job.
const claimTime = 3 * time.Second

func main() {
	node.Main(func(n *node.Node) {
		// Each node runs one worker in its own goroutine.
		n.Go(func(ctx context.Context) error { return work(ctx, n) })
	})
}

func work(ctx context.Context, n *node.Node) error {
	for {
		key, text, err := takeJob(ctx, n)
		if err != nil {
			return err
		}
		// Send the mail here, with a timeout shorter than claimTime. If that fails, log the error
		// and skip finishJob, so that the job stays in the queue.

		// Using n.Context lets the worker record the mail even during shutdown.
		if err := finishJob(n.Context(), n, key, text); err != nil {
			return err
		}
	}
}

// takeJob blocks until it has claimed a job.
func takeJob(ctx context.Context, n *node.Node) (key, text string, err error) {
	err = n.Update(ctx, func(tx *node.Tx) error {
		for key, text = range tx.Scan("mail/", "") {
			if _, taken := tx.Get("locks/" + key); !taken {
				tx.PutWithTTL("locks/"+key, n.Name(), claimTime)
				return nil
			}
		}
		return node.ErrNotYet // wait for a new job or for a claim to expire
	})
	return key, text, err
}

// finishJob records a job as done and deletes it unless it has been overwritten.
func finishJob(ctx context.Context, n *node.Node, key, text string) error {
	return n.Update(ctx, func(tx *node.Tx) error {
		if current, _ := tx.Get(key); current == text {
			tx.Delete(key)
		}
		tx.Put("sent/"+key, text)
		return nil
	})
}
