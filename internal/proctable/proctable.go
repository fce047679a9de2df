// Package proctable lists the system's processes, so that the lock command and the launcher can find
// everything that a child has started. Each of them decides which processes are its own.
package proctable

// A Process is an entry in the system's process table.
type Process struct {
	PID  int
	Name string // the program's name, without arguments; any process can change its own

	Parent, Group, Session int

	// Exited reports whether the process is a zombie, which it remains for good in a container
	// without an init process.
	Exited bool
}

// Select returns the running processes for which belongs is true. belongs is told whether the process's
// parent has been selected, and is asked again about the others whenever the selection has grown.
func Select(all []Process, belongs func(p Process, parentBelongs bool) bool) (running []Process) {
	selected := make(map[int]bool)
	for before := -1; len(selected) > before; {
		before = len(selected)
		for _, p := range all {
			if !selected[p.PID] && belongs(p, selected[p.Parent]) {
				selected[p.PID] = true
			}
		}
	}

	for _, p := range all {
		if selected[p.PID] && !p.Exited {
			running = append(running, p)
		}
	}
	return running
}
