package process

import (
	"errors"
	"slices"
	"syscall"
)

// procInfo describes a live process on this host.
type procInfo struct{ pid, parent, group int }

// groups lists the IDs of a run's process groups, including any created by descendants such as
// timeout or setsid. We signal all of them because wrappers like a shell or "go run" do not forward
// signals.
type groups []int

// current returns an updated list that drops empty groups and adds any that descendants have
// created.
func (g groups) current() groups {
	g = slices.DeleteFunc(slices.Clone(g), func(id int) bool { return errors.Is(syscall.Kill(-id, 0), syscall.ESRCH) })
	if len(g) == 0 {
		return nil
	}
	all, ok := listProcesses()
	if !ok {
		return g
	}

	// Keep scanning until a pass finds no new descendants.
	var found groups
	isMember := make(map[int]bool) // keyed by PID
	for before := -1; len(isMember) > before; {
		before = len(isMember)
		for _, p := range all {
			inGroup := slices.Contains(g, p.group) || slices.Contains(found, p.group)
			if !inGroup && !isMember[p.parent] {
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

// signal sends s to every group, ignoring groups that no longer exist.
func (g groups) signal(s syscall.Signal) (err error) {
	for _, id := range g {
		if killErr := syscall.Kill(-id, s); !errors.Is(killErr, syscall.ESRCH) {
			err = errors.Join(err, killErr)
		}
	}
	return err
}
