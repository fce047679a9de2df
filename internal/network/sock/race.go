//go:build race

package sock

import "syscall"

// Sending data over a socket synchronises the sender with the receiver. Package syscall tells the
// race detector about this, but our raw system calls bypass it. To compensate, we pair each raw
// call with an empty read or write on /dev/null through package syscall. This works even if only
// one end of the connection uses this package.
var devNull = func() int {
	fd, err := syscall.Open("/dev/null", syscall.O_RDWR|syscall.O_CLOEXEC, 0)
	if err != nil {
		panic("the race detector needs /dev/null: " + err.Error())
	}
	return fd
}()

func raceRelease() { _, _ = syscall.Write(devNull, nil) }
func raceAcquire() { _, _ = syscall.Read(devNull, nil) }
