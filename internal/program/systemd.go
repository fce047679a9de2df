package program

import (
	"context"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// ReportStatus starts a goroutine that reports to systemd whether the program is ready, until stop
// is called. The function problem returns why the program is not ready, for "systemctl status", or
// "" if the program is ready. ReportStatus does nothing if the program was not started by a unit
// with Type=notify.
func ReportStatus(problem func() string) (stop func()) {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var reporter sync.WaitGroup
	reporter.Go(func() { reportStatus(ctx, socket, problem) })
	return func() {
		cancel()
		reporter.Wait()
	}
}

func reportStatus(ctx context.Context, socket string, problem func() string) {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	var reported string
	for {
		state := "READY=1\nSTATUS=ready"
		if why := problem(); why != "" {
			state = "STATUS=" + strings.ReplaceAll(why, "\n", " ")
		} else {
			tick.Reset(time.Second) // nothing waits for the program to start any more
		}
		if state != reported && send(socket, state) == nil {
			reported = state
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// send sends a message to systemd's socket, together with file descriptors.
func send(socket, state string, files ...int) error {
	// The local socket has no name. WriteMsgUnix needs one that is not connected.
	c, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Net: "unixgram"})
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.SetWriteDeadline(time.Now().Add(time.Second)); err != nil {
		return err
	}
	_, _, err = c.WriteMsgUnix([]byte(state), unix.UnixRights(files...), &net.UnixAddr{Name: socket, Net: "unixgram"})
	return err
}
