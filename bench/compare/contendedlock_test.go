package main

import (
	"context"
	"testing"
)

func TestContestRevealsStarvedClient(t *testing.T) {
	t.Parallel()
	var c contest
	greedy := c.enter(func(work func()) call {
		return func(context.Context) error {
			work()
			return nil
		}
	})
	starved := c.enter(func(work func()) call {
		return func(ctx context.Context) error {
			for range 3 {
				_ = greedy(ctx) // never fails
			}
			work()
			return nil
		}
	})
	if err := starved(t.Context()); err != nil {
		t.Fatal(err)
	}

	fairness, longestWait := c.results()
	if fairness != 0.8 {
		t.Errorf("fairness of 3 and 1 acquisitions = %v, want 0.8", fairness)
	}
	if longestWait != 4 {
		t.Errorf("longest wait = %v hand-overs, want 4", longestWait)
	}
}
