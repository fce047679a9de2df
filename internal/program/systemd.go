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

// ReportStatus reports readiness to systemd in the background until stop is called. It polls
// problem, which returns "" if the service is ready, or otherwise an explanation to show in
// "systemctl status". ReportStatus is a no-op unless the process was started by a unit with
// Type=notify.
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
		if reason := problem(); reason != "" {
			state = "STATUS=" + strings.ReplaceAll(reason, "\n", " ")
		} else {
			tick.Reset(time.Second) // startup is complete, so poll less often
		}

		if state != reported && notify(socket, state) == nil {
			reported = state
		}

		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// notify sends an sd_notify message to systemd, along with any file descriptors.
func notify(socket, state string, fds ...int) error {
	// WriteMsgUnix requires an unconnected socket, so use an unnamed one instead of dialling.
	c, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Net: "unixgram"})
	if err != nil {
		return err
	}
	defer c.Close()

	if err := c.SetWriteDeadline(time.Now().Add(time.Second)); err != nil {
		return err
	}
	_, _, err = c.WriteMsgUnix([]byte(state), unix.UnixRights(fds...), &net.UnixAddr{Name: socket, Net: "unixgram"})
	return err
}
