package e2e

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/program/buildinfo"
	"github.com/dengine/dengine/test/harness"
)

var unitSettingRE = regexp.MustCompile(`(?m)^(\w+)=(.*)$`)

// hosts simulates the machines in docs/operating/install.md. Each has its own IP address and file
// system, with the dengine package installed.
type hosts struct {
	t     *testing.T
	all   map[string]*harness.Host
	units map[string]*unit // keyed by "<host> <unit>"
}

// A unit is a simulated systemd service.
type unit struct {
	*harness.Process
	enabled    bool
	notifyConn *net.UnixConn // receives the process's sd_notify messages
}

// startHosts creates hosts from the local file system and installs the package on them. If
// DENGINE_TEST_ROOT points to a system image that already has the package, the hosts boot systemd
// from that image instead.
func startHosts(t *testing.T, programs string) *hosts {
	t.Helper()
	if _, err := harness.LookPath("nft"); err != nil {
		harness.Skip(t, err)
	}
	h := &hosts{t: t, units: make(map[string]*unit), all: harness.StartHosts(t, os.Getenv("DENGINE_TEST_ROOT"), map[string]string{
		"n1": "10.0.0.1", "n2": "10.0.0.2", "n3": "10.0.0.3", "n4": "10.0.0.4", "lb": "10.0.0.9", "desk": "10.0.0.99",
		"outside": "192.0.2.1",
	})}
	for name := range h.all {
		h.run(name, "ip route add default dev eth0") // so that only the firewall keeps the outside host away
	}

	installed := filepath.Join(t.TempDir(), "installed")
	if os.Getenv("DENGINE_TEST_ROOT") == "" {
		if out, err := exec.Command("../../deploy/package/layout.sh", installed, programs).CombinedOutput(); err != nil {
			t.Fatalf("layout.sh: %v\n%s", err, out)
		}
	}

	for _, host := range h.all {
		// Match what users see: on a terminal, curl hides its progress meter for short responses.
		h.writeFile(host, "/root/.curlrc", "no-progress-meter")
		if os.Getenv("DENGINE_TEST_ROOT") != "" {
			continue
		}

		if out, err := exec.Command("cp", "-R", installed+"/.", host.Path("/")).CombinedOutput(); err != nil {
			t.Fatalf("copy the installed files: %v\n%s", err, out)
		}
		script, err := os.ReadFile("../../deploy/package/preinstall.sh")
		if err != nil {
			t.Fatal(err)
		}
		if out, err := host.Command(string(script)).CombinedOutput(); err != nil {
			t.Fatalf("preinstall.sh: %v\n%s", err, out)
		}
	}
	return h
}

// get returns the named host. An empty name selects "desk", the operator's workstation.
func (h *hosts) get(name string) *harness.Host {
	if name == "" {
		name = "desk"
	}
	return h.all[name]
}

// writeFile writes a file on host, creating parent directories as needed.
func (h *hosts) writeFile(host *harness.Host, path, text string) {
	h.t.Helper()
	localPath := host.Path(path)
	if err := errors.Join(os.MkdirAll(filepath.Dir(localPath), 0o755), os.WriteFile(localPath, []byte(text), 0o644)); err != nil {
		h.t.Fatal(err)
	}
}

// writeFileOnAll writes the same file on every host.
func (h *hosts) writeFileOnAll(path, text string) {
	h.t.Helper()
	for _, host := range h.all {
		h.writeFile(host, path, text)
	}
}

// apt verifies the documented install command. It only runs the command when using a system image,
// since otherwise startHosts has already installed the files.
func (h *hosts) apt(host, command string) {
	h.t.Helper()
	want := "apt install ./dengine_" + buildinfo.Version() + "_amd64.deb"
	if command != want {
		h.t.Errorf("install command in docs/operating/install.md = %q, want %q", command, want)
	}
	if os.Getenv("DENGINE_TEST_ROOT") == "" {
		return
	}
	h.run(host, command)
}

// run runs a command on host and fails the test on error.
func (h *hosts) run(host, command string) {
	h.t.Helper()
	if out, err := h.get(host).Command(command).CombinedOutput(); err != nil {
		h.t.Fatalf("%s$ %s: %v\n%s", host, command, err, out)
	}
}

// output is like run, but returns the command's standard output.
func (h *hosts) output(host, command string) string {
	h.t.Helper()
	var stderr strings.Builder
	cmd := h.get(host).Command(command)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		h.t.Fatalf("%s$ %s: %v\n%s", host, command, err, &stderr)
	}
	return string(out)
}

// systemctl runs a systemctl command, or emulates it if the hosts do not run systemd.
func (h *hosts) systemctl(host string, words []string) {
	h.t.Helper()
	if os.Getenv("DENGINE_TEST_ROOT") != "" {
		h.run(host, "systemctl "+strings.Join(words, " "))
		return
	}

	verb := slices.DeleteFunc(slices.Clone(words), func(w string) bool { return strings.HasPrefix(w, "--") })
	name := verb[1]
	u := h.units[host+" "+name]
	if u == nil {
		u = &unit{}
		h.units[host+" "+name] = u
	}

	if verb[0] == "enable" || verb[0] == "disable" {
		u.enabled = verb[0] == "enable"
	}

	switch verb[0] {
	case "is-enabled":
		if !u.enabled {
			h.t.Errorf("%s is not enabled on %s", name, host)
		}
		return
	case "kill":
		u.Kill()
		u.start(h.t, h.all[host], name) // Restart=on-failure
	case "enable", "start":
		if u.Process != nil && u.Running() {
			return
		}
		u.start(h.t, h.all[host], name)
	case "disable", "stop":
		u.Stop()
		return
	case "restart":
		u.Stop()
		u.start(h.t, h.all[host], name)
	case "reload":
		// Reloading is asynchronous. A person would never type fast enough to notice, but we have
		// to wait.
		reloads := func() int { return strings.Count(u.Log(), "settings reloaded") }
		before := reloads()
		u.Signal(syscall.SIGHUP)
		harness.Until(h.t, "the reload of "+name, func() bool { return reloads() > before })
		return
	default:
		h.t.Fatalf("the test's fake systemctl does not support %s", words)
	}

	if !slices.Contains(words, "--no-block") {
		u.waitReady(h.t)
	}
}

// start runs the unit's ExecStart command as the user specified in the unit file.
func (u *unit) start(t *testing.T, host *harness.Host, name string) {
	t.Helper()
	file, err := os.ReadFile(host.Path("/usr/lib/systemd/system/" + name + ".service"))
	if err != nil {
		t.Fatal(err)
	}
	settings := make(map[string]string)
	for _, s := range unitSettingRE.FindAllStringSubmatch(string(file), -1) {
		settings[s[1]] = s[2]
	}

	for key, parent := range map[string]string{"StateDirectory": "/var/lib/", "LogsDirectory": "/var/log/"} {
		if settings[key] == "" {
			continue
		}
		script := fmt.Sprintf("mkdir -p %[1]s && chown -R %[2]s: %[1]s", parent+settings[key], settings["User"])
		if out, err := host.Command(script).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
	}

	socket := "/run/" + name + ".notify"
	if u.notifyConn != nil {
		_ = u.notifyConn.Close() // discard messages from the previous run
	}
	_ = os.Remove(host.Path(socket))
	if u.notifyConn, err = net.ListenUnixgram("unixgram", &net.UnixAddr{Name: host.Path(socket), Net: "unixgram"}); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(host.Path(socket), 0o666); err != nil {
		t.Fatal(err)
	}

	if u.Process != nil {
		u.Start()
		return
	}
	t.Cleanup(func() { _ = u.notifyConn.Close() })
	u.Process = host.Run(t, settings["User"], strings.Fields(settings["ExecStart"]), "NOTIFY_SOCKET="+socket)
}

// waitReady waits for the process to send READY=1.
func (u *unit) waitReady(t *testing.T) {
	t.Helper()
	message := make([]byte, 4096)
	harness.Eventually(t, u.Name+" to be ready", func() error {
		if !u.Running() {
			t.Fatalf("%s exited:\n%s", u.Name, u.Log())
		}

		if err := u.notifyConn.SetReadDeadline(time.Now().Add(time.Second)); err != nil {
			return err
		}
		n, err := u.notifyConn.Read(message)
		if err != nil {
			return err
		}
		if got := string(message[:n]); !strings.Contains(got, "READY=1") {
			return fmt.Errorf("got notification %q, want READY=1", got)
		}
		return nil
	})
}
