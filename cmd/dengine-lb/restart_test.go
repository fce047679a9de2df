package main

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// A client that connects while systemd restarts the balancer gets a response from the new process.
// The test plays the part of systemd, which keeps the port open between the two processes.
func TestRestartRefusesNoClient(t *testing.T) {
	t.Parallel()
	socket := filepath.Join(t.TempDir(), "notify")
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer manager.Close()
	// told waits for a message of the program that contains text, and returns the message and the
	// file that it carries.
	told := func(text string) (string, *os.File) {
		t.Helper()
		for {
			said, rights := make([]byte, 4096), make([]byte, 64)
			if err := manager.SetReadDeadline(time.Now().Add(deadline)); err != nil {
				t.Fatal(err)
			}
			n, extra, _, _, err := manager.ReadMsgUnix(said, rights)
			if err != nil {
				t.Fatalf("no message with %q: %v", text, err)
			}
			if !strings.Contains(string(said[:n]), text) {
				continue
			}
			messages, err := syscall.ParseSocketControlMessage(rights[:extra])
			if err != nil || len(messages) == 0 {
				return string(said[:n]), nil
			}
			files, err := syscall.ParseUnixRights(&messages[0])
			if err != nil {
				t.Fatal(err)
			}
			return string(said[:n]), os.NewFile(uintptr(files[0]), "port")
		}
	}
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "served") }))
	defer backend.Close()
	listen := freeAddr(t)
	args := []string{"--listen", listen, "--admin", freeAddr(t), "--backend", strings.TrimPrefix(backend.URL, "http://")}

	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(exe, args...)
	cmd.Env = append(os.Environ(), "NOTIFY_SOCKET="+socket)
	first := launch(t, cmd)
	told("READY=1")
	first.signal(t, syscall.SIGTERM)
	said, port := told("FDSTORE=1")
	if port == nil {
		t.Fatalf("no port in the message %q", said)
	}
	defer port.Close()
	if code, out := first.wait(t); code != 0 {
		t.Fatalf("end of the first balancer: got exit %d, %q, want exit 0", code, out)
	}

	between, err := net.Dial("tcp", listen)
	if err != nil {
		t.Fatalf("connect between the two processes: %v", err)
	}
	defer between.Close()
	if _, err := fmt.Fprintf(between, "GET / HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	_, name, _ := strings.Cut(said, "FDNAME=")
	cmd = exec.Command("sh", append([]string{"-c", `LISTEN_PID=$$ exec "$0" "$@"`, exe}, args...)...)
	cmd.Env = append(os.Environ(), "NOTIFY_SOCKET="+socket, "LISTEN_FDS=1", "LISTEN_FDNAMES="+name)
	cmd.ExtraFiles = []*os.File{port}
	launch(t, cmd)
	told("FDSTOREREMOVE=1\nFDNAME=" + name)
	if err := between.SetDeadline(time.Now().Add(harness.Patience)); err != nil {
		t.Fatal(err)
	}
	resp, err := http.ReadResponse(bufio.NewReader(between), nil)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		t.Errorf("request across the restart: got %s, want 200", resp.Status)
	}
}

// In a pod, the balancer serves new connections after SIGTERM, unless no Service can reach its port.
func TestPodAcceptsAfterSIGTERM(t *testing.T) {
	t.Parallel()
	backend := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(backend.Close)
	for name, tc := range map[string]struct {
		host, apiServer string
		lingers         bool
	}{
		"pod":             {"", "10.96.0.1", true},
		"loopback in pod": {"127.0.0.1", "10.96.0.1", false},
		"no pod":          {"", "", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			addr, admin := freeAddr(t), freeAddr(t)
			listen := tc.host + strings.TrimPrefix(addr, "127.0.0.1")
			cmd := exec.Command(os.Args[0], "--listen", listen, "--admin", admin, backend.Listener.Addr().String())
			cmd.Env = append(os.Environ(), "KUBERNETES_SERVICE_HOST="+tc.apiServer)
			p := launch(t, cmd)
			client := &http.Client{Timeout: deadline, Transport: &http.Transport{}}
			harness.Until(t, "the balancer is ready", func() bool {
				a, err := harness.Ask(client, http.MethodGet, "http://"+admin+"/readyz", "")
				return err == nil && a.Status == http.StatusOK
			})
			p.signal(t, syscall.SIGTERM)
			const message = "still accepting connections"
			if !tc.lingers {
				if code, out := p.wait(t); code != 0 || strings.Contains(out, message) {
					t.Errorf("exit code = %d, want 0 and no delay", code)
				}
				return
			}
			harness.Until(t, "the signal has arrived", func() bool { return strings.Contains(p.out.String(), message) })
			resp, err := client.Get("http://" + addr)
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			if resp.StatusCode != http.StatusOK || !resp.Close {
				t.Errorf("status = %d, Close = %t, want 200 and the end of the connection", resp.StatusCode, resp.Close)
			}
		})
	}
}
