package harness

// Suspend runs fn in a new goroutine and returns once fn has called block. That call blocks until
// release is called, which in turn waits for fn to return.
func Hold(do func(middle func() error)) (release func()) {
	begun, released, ended := make(chan struct{}), make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		do(func() error { close(begun); <-released; return nil })
	}()
	<-begun
	return func() { close(released); <-ended }
}
