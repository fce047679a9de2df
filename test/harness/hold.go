package harness

// Hold starts do in a goroutine, and returns when do has called middle. middle, and so do, block until release is
// called.
func Hold(do func(middle func() error)) (release func()) {
	begun, released, ended := make(chan struct{}), make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		do(func() error { close(begun); <-released; return nil })
	}()
	<-begun
	return func() { close(released); <-ended }
}
