//go:build race

package sock

import "syscall"

// Data that one goroutine sends to another one synchronizes them. Package syscall reports this to
// the race detector for its own system calls, but the detector does not see the raw calls of this
// package. So a call of package syscall next to each raw call reports it. This also works if only
// one end of the connection uses this package.
var null = func() int {
	fd, err := syscall.Open("/dev/null", syscall.O_RDWR|syscall.O_CLOEXEC, 0)
	if err != nil {
		panic("the race detector needs /dev/null: " + err.Error())
	}
	return fd
}()

func sending()  { _, _ = syscall.Write(null, nil) }
func received() { _, _ = syscall.Read(null, nil) }
