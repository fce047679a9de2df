package process

import (
	"errors"
	"slices"
	"syscall"

	"github.com/dengine/dengine/internal/proctable"
)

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
	all, ok := proctable.List()
	if !ok {
		return g
	}

	// Never signal group 0 or 1, because kill(2) takes 0 for our own group and -1 for all processes.
	ownGroup := syscall.Getpgrp()
	all = slices.DeleteFunc(all, func(p proctable.Process) bool { return p.Exited || p.Group <= 1 || p.Group == ownGroup })

	var found groups
	proctable.Select(all, func(p proctable.Process, parentBelongs bool) bool {
		if slices.Contains(found, p.Group) {
			return true
		}
		if !parentBelongs && !slices.Contains(g, p.Group) {
			return false
		}
		found = append(found, p.Group)
		return true
	})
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
