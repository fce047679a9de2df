package procgroup

import (
	"slices"
	"testing"

	"github.com/dengine/dengine/internal/proctable"
	"github.com/google/go-cmp/cmp"
)

func TestNestedLockIsLeftToSignalItsOwnJob(t *testing.T) {
	lock := proctable.Process{PID: 10, Name: "dengine-node", Parent: 5}
	guard := proctable.Process{PID: 11, Name: guardName, Parent: 10}
	job := proctable.Process{PID: 12, Name: "sh", Parent: 11}
	worker := proctable.Process{PID: 13, Name: "python3", Parent: 12}
	sibling := proctable.Process{PID: 14, Name: "timeout", Parent: 5}

	got := withoutNestedJobs([]proctable.Process{lock, guard, job, worker, sibling})

	if want := []proctable.Process{lock, sibling}; !slices.Equal(got, want) {
		t.Errorf("processes to signal = %v, want %v", got, want)
	}
}

func TestJobIncludesOtherSessionsButNotDaemons(t *testing.T) {
	const root, session = 100, 1
	all := []proctable.Process{
		{PID: 5, Name: "orphan in su's session", Parent: root, Session: 12},
		{PID: 10, Name: "command", Parent: root, Session: session},
		{PID: 11, Name: "su", Parent: 10, Session: session},
		{PID: 12, Name: "under su", Parent: 11, Session: 12},
		{PID: 13, Name: "zombie", Parent: 12, Session: 12, Exited: true},
		{PID: 20, Name: "daemon", Parent: root, Session: 20},
		{PID: 21, Name: "daemon's child", Parent: 20, Session: 21},
		{PID: 22, Name: "orphan in the daemon's session", Parent: root, Session: 20},
		{PID: 25, Name: "left behind by su", Parent: root, Session: 24},
		{PID: 30, Name: "nested lock", Parent: 10, Session: session},
		{PID: 31, Name: guardName, Parent: 30, Session: session},
		{PID: 32, Name: "nested command", Parent: 31, Session: session},
		{PID: 33, Name: "nested daemon", Parent: 31, Session: 33},
		{PID: 40, Name: "stranger", Parent: 1, Session: session},
	}

	job := tree{root: root, sessions: map[int]bool{session: true}}
	procs, _ := job.members(all)
	var got []string
	for _, p := range procs {
		got = append(got, p.Name)
	}

	want := []string{"orphan in su's session", "command", "su", "under su", "left behind by su", "nested lock", guardName, "nested command"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("members (-want +got):\n%s", diff)
	}
}
