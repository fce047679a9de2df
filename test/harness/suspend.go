package harness

// Suspend runs fn in a new goroutine and returns once fn has called block. Calling release
// unblocks fn and waits for it to return.
func Suspend(fn func(block func() error)) (release func()) {
	blocked, released, done := make(chan struct{}), make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		fn(func() error { close(blocked); <-released; return nil })
	}()
	<-blocked
	return func() { close(released); <-done }
}
