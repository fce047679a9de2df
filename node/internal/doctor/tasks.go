package doctor

import "fmt"

// checkTasks looks for an application's tasks that keep failing.
func (rs Responses) checkTasks() Check {
	c := Check{Name: "tasks"}
	for _, m := range rs.withStatus() {
		for _, task := range m.Status.FailingTasks {
			c.addFinding(
				fmt.Sprintf("the task %s on %s has failed %d times in a row, for %s",
					task.Name, m.ID, task.Failures, formatDuration(m.Status.Now.Sub(task.Since))),
				"The node restarts it every second, but its work is probably not being done.",
				fmt.Sprintf(`Look for "application task" in %s's log, which has the errors.`, m.ID))
		}
	}
	return c
}
