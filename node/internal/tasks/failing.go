package tasks

import (
	"cmp"
	"context"
	"reflect"
	"runtime"
	"slices"
	"time"
)

const (
	// failingAfter is how many failures in a row make a task count as failing.
	failingAfter = 5

	// A task has recovered once it has run for minRecovery plus twice as long as last time, so one that
	// waits for a timeout before each failure counts too. maxRecovery is enough for any task.
	minRecovery = 10 * time.Second
	maxRecovery = 5 * time.Minute
)

// A FailingTask is a task that keeps failing. It omits the errors, because they may contain data and
// a node's status is public.
type FailingTask struct {
	Name     string    `json:"name"`     // of the task's function, such as "main.sendMails"
	Failures int       `json:"failures"` // errors and panics in a row
	Since    time.Time `json:"since"`    // time of the first one
}

// A streak is a task's latest run of failures.
type streak struct {
	FailingTask
	endsAt time.Time // when the task has recovered, unless it fails again
}

func newStreak(f func(context.Context) error) *streak {
	return &streak{Name: runtime.FuncForPC(reflect.ValueOf(f).Pointer()).Name()}
}

// recordFailure adds the failure of a run that began at start to s.
func (g *Group) recordFailure(s *streak, start time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()

	now := time.Now()
	if now.After(s.endsAt) {
		s.Failures, s.Since = 0, now
	}
	s.Failures++
	s.endsAt = now.Add(min(minRecovery+2*now.Sub(start), maxRecovery))
	g.streaks[s] = struct{}{}
}

// forget removes the streak of a task that has finished or was cancelled.
func (g *Group) forget(s *streak) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.streaks, s)
}

// Failing returns the tasks that keep failing, sorted by name. If several run the same function, it
// returns only the one that has failed most often.
func (g *Group) Failing() []FailingTask {
	g.mu.Lock()
	defer g.mu.Unlock()

	var failing []FailingTask
	for s := range g.streaks {
		if s.Failures >= failingAfter && time.Now().Before(s.endsAt) {
			failing = append(failing, s.FailingTask)
		}
	}

	slices.SortFunc(failing, func(a, b FailingTask) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(b.Failures, a.Failures))
	})
	return slices.CompactFunc(failing, func(a, b FailingTask) bool { return a.Name == b.Name })
}
