package main_test

import (
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/dengine/dengine/test/harness"
	"golang.org/x/sys/unix"
)

// openTerminal returns a pseudo-terminal and a buffer that captures everything written to it.
func openTerminal(t *testing.T) (tty *os.File, output *harness.Buffer) {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		harness.Skip(t, "pseudo-terminals are not available: ", err)
	}
	t.Cleanup(func() { master.Close() })

	if err := unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	n, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	tty, err = os.OpenFile("/dev/pts/"+strconv.Itoa(n), os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tty.Close() })

	output = &harness.Buffer{}
	go func() {
		b := make([]byte, 4096)
		for n, err := master.Read(b); err == nil; n, err = master.Read(b) {
			output.Write(b[:n])
		}
	}()
	return tty, output
}

// On a terminal, "status --watch" uses colour and redraws the screen in place.
func TestStatusCommandRedrawsTerminalInWatchMode(t *testing.T) {
	t.Parallel()
	up := harness.Up(t)
	up.Run("kill", "n2")

	const red, home = "\x1b[31m", "\x1b[H"
	for _, tt := range []struct {
		env     string
		colours bool
	}{{"NO_COLOR=", true}, {"NO_COLOR=1", false}} {
		tty, output := openTerminal(t)
		watch := up.Command("status", "--watch")
		watch.Env = append(watch.Env, "TERM=xterm", tt.env)
		watch.Stdout = tty
		if err := watch.Start(); err != nil {
			t.Fatal(err)
		}

		harness.Until(t, "the status to refresh", func() bool { return strings.Count(output.String(), "NAME ") >= 2 })
		if err := watch.Process.Signal(os.Interrupt); err != nil {
			t.Fatal(err)
		}
		if err := watch.Wait(); err != nil {
			t.Error(err)
		}

		text := output.String()
		if got := strings.Contains(text, red+"n2"); got != tt.colours {
			t.Errorf("%s: coloured output = %t, want %t\n%q", tt.env, got, tt.colours, text)
		}
		if got := strings.Count(text, "\x1b[2J"); got != 1 {
			t.Errorf("%s: screen was cleared %d times, want 1\n%q", tt.env, got, text)
		}
		if got := strings.Count(text, home); got < 2 {
			t.Errorf("%s: cursor moved to the top of the screen %d times, want at least 2\n%q", tt.env, got, text)
		}
	}

	if out, _, _ := up.Run("status"); strings.Contains(out, "\x1b") {
		t.Errorf("with no terminal, the status command printed %q, want no escape sequences", out)
	}
}
