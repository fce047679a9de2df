// Package launcher runs a complete local cluster as child processes of one program. It assigns
// ports and directories, starts the nodes and a balancer, waits for them to become ready, reports
// events and executes commands. It leaves no processes behind when it exits.
//
// The launcher treats the nodes and the balancer as opaque programs with a command line and HTTP
// addresses (see package healthcheck). [Run] starts a cluster, and [Load], [Logs], [SendCommand],
// [Status], [Wait] and [Watch] operate on a running one. [Demo] starts one to show what clients see
// when the leader dies. All output goes to out, which must not be nil.
//
// # Starting and stopping
//
// Signals that arrive within a second count as one, because timeout and a closing terminal both
// send two. A later signal kills the processes immediately.
//
// The --detach flag re-executes dengine-up in its own session. The new process writes to the
// terminal until the cluster is ready and then switches to a log file, so no output is lost and
// $(…) returns in a script. It does not inherit any other descriptors, which lets the script's
// locks and pipes close when the script exits. The only exception is a descriptor passed to
// --restore.
//
// The cluster stops when the reader of its output goes away. This is detected only through EPIPE,
// because Go delivers SIGPIPE for sockets too. A full disk or a stopped terminal just causes events
// to be dropped.
//
// # Commands
//
// The down command checks the data directory's lock before reporting that there is nothing to stop.
// Without a selector, it checks the temporary directories in TMPDIR. It fails if it may not open
// the lock file, or if the lock is held but neither address works. Only --data-dir reveals a
// cluster that has a permanent directory and an unreachable socket, and only as long as that
// directory exists.
//
// The status and wait commands query the balancer. It is the only address that clients know, and a
// running process may be hung or draining. Each status check therefore requests /readyz, with a
// one-second timeout.
package launcher
