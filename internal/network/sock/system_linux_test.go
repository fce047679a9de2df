package sock

import (
	"io"
	"os/exec"
	"runtime"
	"testing"

	"github.com/dengine/dengine/test/harness"
	"golang.org/x/sys/unix"
)

// Data that doesn't fit in the interface's queue stays unsent, as it does behind a local firewall, but
// the connection is only congested.
func TestFullLocalQueueDoesNotCountAsRetransmits(t *testing.T) {
	t.Parallel()
	enterNetworkNamespace(t)
	ours, _ := connPair(t)
	configureNetwork(t, "tc", "qdisc", "add", "dev", "lo", "root", "pfifo", "limit", "0") // always full

	if _, err := io.WriteString(ours, "request"); err != nil {
		t.Fatal(err)
	}
	harness.Until(t, "the kernel has tried again twice", func() bool { return TCPInfo(ours.Conn).Probes >= 2 })

	if got := Retransmits(ours.Conn); got != 0 {
		t.Errorf("Retransmits = %d, want 0", got)
	}
}

// enterNetworkNamespace gives the test its own loopback interface. It applies only to the sockets and
// processes that the calling goroutine creates.
func enterNetworkNamespace(t *testing.T) {
	t.Helper()
	runtime.LockOSThread() // never unlocked, so that no other goroutine gets this thread
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		harness.Skip(t, "cannot create a network namespace:", err)
	}
	configureNetwork(t, "ip", "link", "set", "lo", "up")
}

// configureNetwork runs a program from iproute2, and skips the test if the program is missing or the
// kernel refuses the change.
func configureNetwork(t *testing.T, program string, args ...string) {
	t.Helper()
	path, err := harness.LookPath(program)
	if err != nil {
		harness.Skip(t, err)
	}
	if out, err := exec.Command(path, args...).CombinedOutput(); err != nil {
		harness.Skip(t, program, "cannot configure the loopback interface:", err, string(out))
	}
}

func TestPendingCountsUnreadBytes(t *testing.T) {
	t.Parallel()
	ours, theirs := connPair(t)
	if _, err := io.WriteString(theirs, "request"); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(ours, make([]byte, 2)); err != nil {
		t.Fatal(err)
	}

	if got := ours.Pending(); got != 5 {
		t.Errorf("Pending = %d, want 5", got)
	}
}
