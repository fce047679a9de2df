package main

import (
	"bufio"
	"errors"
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

// fakeSystemd implements the part of systemd that keeps listening sockets open across a restart.
type fakeSystemd struct {
	t      *testing.T
	socket *net.UnixConn
	store  map[string]*os.File // file descriptor store, keyed by name
}

func newFakeSystemd(t *testing.T) *fakeSystemd {
	t.Helper()
	path := filepath.Join(harness.ShortTempDir(t), "notify")
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}

	sd := &fakeSystemd{t: t, socket: socket, store: make(map[string]*os.File)}
	t.Cleanup(func() {
		socket.Close()
		for _, file := range sd.store {
			file.Close()
		}
	})
	return sd
}

// start starts dengine-lb and passes it the stored sockets.
func (sd *fakeSystemd) start(args ...string) *process {
	sd.t.Helper()
	cmd := exec.Command("sh", append([]string{"-c", `LISTEN_PID=$$ exec "$0" "$@"`, os.Args[0]}, args...)...)
	var names []string
	for name, file := range sd.store {
		names = append(names, name)
		cmd.ExtraFiles = append(cmd.ExtraFiles, file)
	}
	cmd.Env = append(os.Environ(), "NOTIFY_SOCKET="+sd.socket.LocalAddr().String(),
		fmt.Sprint("LISTEN_FDS=", len(names)), "LISTEN_FDNAMES="+strings.Join(names, ":"))
	return launch(sd.t, cmd)
}

// receive waits for the next sd_notify message, applies it to the store and returns it.
func (sd *fakeSystemd) receive() string {
	sd.t.Helper()
	text, oob := make([]byte, 4096), make([]byte, 64)
	if err := sd.socket.SetReadDeadline(time.Now().Add(testTimeout)); err != nil {
		sd.t.Fatal(err)
	}
	n, oobLen, _, _, err := sd.socket.ReadMsgUnix(text, oob)
	if err != nil {
		sd.t.Fatalf("waiting for an sd_notify message (%d sockets stored): %v", len(sd.store), err)
	}

	message := string(text[:n])
	switch command, name, _ := strings.Cut(message, "\nFDNAME="); command {
	case "FDSTOREREMOVE=1":
		sd.store[name].Close()
		delete(sd.store, name)
	case "FDSTORE=1":
		control, err := syscall.ParseSocketControlMessage(oob[:oobLen])
		if err != nil {
			sd.t.Fatalf("parsing the control messages of %q: %v", message, err)
		}
		if len(control) != 1 {
			sd.t.Fatalf("sd_notify message %q has %d socket control messages, want 1", message, len(control))
		}
		files, err := syscall.ParseUnixRights(&control[0])
		if err != nil {
			sd.t.Fatal(err)
		}
		sd.store[name] = os.NewFile(uintptr(files[0]), name)
	}
	return message
}

// waitForSockets processes messages until the store holds exactly n sockets.
func (sd *fakeSystemd) waitForSockets(n int) {
	sd.t.Helper()
	for len(sd.store) != n {
		sd.receive()
	}
}

// startAndStop starts a balancer, stops it once it is ready, and waits for it to store n sockets.
func (sd *fakeSystemd) startAndStop(n int, args ...string) {
	sd.t.Helper()
	p := sd.start(args...)
	for ready := false; !ready; {
		ready = strings.Contains(sd.receive(), "READY=1")
	}

	p.signal(sd.t, syscall.SIGTERM)
	sd.waitForSockets(n)

	// The balancer must keep accepting connections while it drains.
	wantOutput(sd.t, p.wantExit(sd.t, 0), `"accepting": true`)
}

// startPrimary starts a backend that returns 200 for every path except /replica, and returns its
// address.
func startPrimary(t *testing.T) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/replica" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

// Connections made to any of the ports during a systemd restart are served by the new process.
func TestNoConnectionIsRefusedDuringSystemdRestart(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"http", "tcp"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			addrs := harness.FreePorts(t, 2)
			args := []string{"--listen", addrs[0], "--admin-listen", addrs[1], "--primary-path", "/primary", startPrimary(t)}
			if mode == "tcp" {
				addrs = append(addrs, freeAddr(t))
				_, healthPort, _ := net.SplitHostPort(startPrimary(t))
				args = append(args, "--tcp", "--listen-replicas", addrs[2], "--health-port", healthPort)
			}
			sd := newFakeSystemd(t)
			sd.startAndStop(len(addrs), args...)

			var clients []net.Conn
			for _, addr := range addrs {
				c, err := net.Dial("tcp", addr)
				if err != nil {
					t.Fatalf("connecting during the restart: %v", err)
				}
				defer c.Close()
				_ = c.SetDeadline(time.Now().Add(testTimeout))
				fmt.Fprint(c, "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
				clients = append(clients, c)
			}

			sd.start(args...)
			sd.waitForSockets(0)
			for _, c := range clients {
				resp, err := http.ReadResponse(bufio.NewReader(c), nil)
				if err != nil {
					t.Errorf("request to %s during the restart: %v", c.RemoteAddr(), err)
				} else if resp.StatusCode != http.StatusOK {
					t.Errorf("request to %s during the restart: status = %d, want 200", c.RemoteAddr(), resp.StatusCode)
				}
			}
		})
	}
}

// If the new process fails to start, connections are refused rather than left hanging, and the next
// start succeeds.
func TestListenersAreClosedIfSystemdRestartFails(t *testing.T) {
	t.Parallel()
	addrs := harness.FreePorts(t, 2)
	args := []string{"--listen", addrs[0], "--admin-listen", addrs[1], "--primary-path", "/primary", startPrimary(t)}
	sd := newFakeSystemd(t)
	sd.startAndStop(2, args...)

	broken := sd.start(append(args, "--removed-setting")...)
	sd.waitForSockets(0)
	wantOutput(t, broken.wantExit(t, 1), "removed-setting")

	for _, addr := range addrs {
		// Poll, because a child forked by another test can hold the socket open until it calls
		// exec.
		harness.Until(t, "connections to be refused on "+addr, func() bool {
			c, err := net.Dial("tcp", addr)
			if err == nil {
				c.Close()
			}
			return errors.Is(err, syscall.ECONNREFUSED)
		})
	}

	sd.startAndStop(2, args...)
}

// In a Kubernetes pod, the balancer keeps accepting connections after SIGTERM, unless it listens on
// an address that a Service cannot reach.
func TestBalancerInKubernetesKeepsServingAfterSIGTERM(t *testing.T) {
	t.Parallel()
	backend := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(backend.Close)
	for name, tc := range map[string]struct {
		host, apiServer string
		lingers         bool
	}{
		"pod":             {"", "10.96.0.1", true},
		"loopback in pod": {"127.0.0.1", "10.96.0.1", false},
		"outside a pod":   {"", "", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			addr, admin := freeAddr(t), freeAddr(t)
			listen := tc.host + strings.TrimPrefix(addr, "127.0.0.1")
			cmd := exec.Command(os.Args[0], "--listen", listen, "--admin-listen", admin,
				"--primary-path", "/primary", backend.Listener.Addr().String())
			cmd.Env = append(os.Environ(), "KUBERNETES_SERVICE_HOST="+tc.apiServer)
			p := launch(t, cmd)
			client := &http.Client{Timeout: testTimeout, Transport: &http.Transport{}}
			harness.Until(t, "the balancer to become ready", func() bool {
				resp, err := harness.Do(client, http.MethodGet, "http://"+admin+"/readyz", "")
				return err == nil && resp.Status == http.StatusOK
			})

			p.signal(t, syscall.SIGTERM)
			const message = "still accepting connections"
			if !tc.lingers {
				if out := p.wantExit(t, 0); strings.Contains(out, message) {
					t.Errorf("balancer logged %q after SIGTERM, want it to stop immediately", message)
				}
				return
			}

			harness.Until(t, "the balancer to handle SIGTERM", func() bool { return strings.Contains(p.out.String(), message) })
			resp, err := client.Get("http://" + addr)
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			if resp.StatusCode != http.StatusOK {
				t.Errorf("HTTP status of a request after SIGTERM = %d, want 200", resp.StatusCode)
			}
			if !resp.Close {
				t.Error("response after SIGTERM is missing Connection: close")
			}
		})
	}
}
