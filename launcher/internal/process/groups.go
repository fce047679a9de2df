package process

import (
	"errors"
	"slices"
	"syscall"
)

// entry describes a process of this host that has not ended.
type entry struct{ pid, parent, group int }

// groups are the ids of the process groups of a run: its own, and those that its descendants have
// made, as timeout and setsid do. Signals go to all of them, because a wrapper such as a shell or
// "go run" does not forward signals to its program.
type groups []int

// current returns the groups that still have a process, and the groups of their descendants.
func (g groups) current() groups {
	g = slices.DeleteFunc(slices.Clone(g), func(id int) bool { return errors.Is(syscall.Kill(-id, 0), syscall.ESRCH) })
	if len(g) == 0 {
		return nil
	}
	all, ok := listProcesses()
	if !ok {
		return g
	}
	var found groups
	isMember := make(map[int]bool) // by process id
	for before := -1; len(isMember) > before; {
		before = len(isMember)
		for _, p := range all {
			isInGroup := slices.Contains(g, p.group) || slices.Contains(found, p.group)
			if !isInGroup && !isMember[p.parent] {
				continue
			}
			isMember[p.pid] = true
			if !slices.Contains(found, p.group) {
				found = append(found, p.group)
			}
		}
	}
	return found
}

// signal sends a signal to all processes of the groups. A group that has exited is not an error.
func (g groups) signal(s syscall.Signal) (err error) {
	for _, id := range g {
		if failure := syscall.Kill(-id, s); !errors.Is(failure, syscall.ESRCH) {
			err = errors.Join(err, failure)
		}
	}
	return err
}
