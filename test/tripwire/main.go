// Command tripwire runs a command in an environment that breaks careless tests. CI uses it to check
// that the tests are independent of the machine:
//
//	tripwire make test
//
// It occupies dengine's default ports, as a running "make up" would, configures an HTTP proxy that
// never responds, and exports the variables that a user of dengine might have set. It fails if the
// command fails, or if anything connects to one of those ports.
package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"
)

var defaultPorts = []int{8080, 8088, 8081, 8082, 8083, 9081, 9082, 9083, 10001, 10002, 10003}

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "tripwire:", err)
		os.Exit(1)
	}
}

func run(command []string) error {
	if len(command) == 0 {
		return errors.New("usage: tripwire COMMAND [ARGUMENT...]")
	}

	var w wires
	for _, port := range defaultPorts {
		_, err := w.listen("the default port", port)
		if err != nil && !errors.Is(err, syscall.EADDRINUSE) { // "make up" may really be running
			return err
		}
	}
	proxy, err := w.listen("the proxy", 0)
	if err != nil {
		return err
	}

	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.Env = append(os.Environ(), "no_proxy=", "NO_PROXY=", "DENGINE_URL=127.0.0.1:8080", "DENGINE_TOKEN=stray",
		"DENGINE_CERTS=/nonexistent", "DENGINE_DATA_DIR=/nonexistent", "DENGINE_LB_LISTEN=127.0.0.1:8080", "DENGINE_UP_NODES=5")
	for _, name := range []string{"http_proxy", "https_proxy", "all_proxy", "HTTP_PROXY", "HTTPS_PROXY"} {
		cmd.Env = append(cmd.Env, name+"=http://"+proxy)
	}

	err = cmd.Run()
	return errors.Join(err, w.close())
}

// wires are listeners that nothing should connect to.
type wires struct {
	listeners []net.Listener
	accepting sync.WaitGroup

	mu      sync.Mutex
	tripped []error // the first connection to each listener
}

// listen adds a listener on a loopback port and returns its address.
func (w *wires) listen(what string, port int) (string, error) {
	ln, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		return "", err
	}
	w.listeners = append(w.listeners, ln)

	report := sync.OnceFunc(func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.tripped = append(w.tripped, fmt.Errorf("a test connected to %s, %s, at %s", what, ln.Addr(), time.Now().Format(time.TimeOnly)))
	})
	w.accepting.Go(func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			report()
			conn.Close()
		}
	})
	return ln.Addr().String(), nil
}

// close closes the listeners and returns an error for each one that received a connection.
func (w *wires) close() error {
	for _, ln := range w.listeners {
		ln.Close()
	}
	w.accepting.Wait()
	return errors.Join(w.tripped...)
}
