package procgroup

import (
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

func TestNestedLockIsLeftToSignalItsOwnJob(t *testing.T) {
	session, _ := unix.Getsid(0)
	lock := Process{PID: 10, Name: "dengine-node", parent: 5, session: session}
	guard := Process{PID: 11, Name: guardName, parent: 10, session: session}
	job := Process{PID: 12, Name: "sh", parent: 11, session: session}
	worker := Process{PID: 13, Name: "python3", parent: 12, session: session}
	sibling := Process{PID: 14, Name: "timeout", parent: 5, session: session}

	got := withoutNestedJobs([]Process{lock, guard, job, worker, sibling})

	if want := []Process{lock, sibling}; !slices.Equal(got, want) {
		t.Errorf("processes to signal = %v, want %v", got, want)
	}
}
