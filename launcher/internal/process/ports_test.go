package process

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/test/harness"
)

// A single busy port is enough to rule out an offset.
func TestAutomaticPortSelectionSkipsBusyPorts(t *testing.T) {
	t.Parallel()
	o := plan.Options{BalancerKind: plan.Dengine, LogLevel: "info"}
	unclaimed := func(int) bool { return false }
	for range 5 { // retry if another test grabs the port first
		first, ok := FreeOffset(o, 0, unclaimed)
		if !ok {
			t.Fatal("found no range of free ports")
		}

		busy := o
		busy.PortOffset = first
		p, err := plan.New(busy, plan.GrowNames(nil, 3))
		if err != nil {
			t.Fatal(err)
		}
		l, err := net.Listen("tcp", p.Nodes[2].Advertised.Raft)
		if err != nil {
			continue
		}
		defer l.Close()

		second, ok := FreeOffset(o, 0, unclaimed)
		if !ok {
			t.Fatal("FreeOffset found no alternative ports when its first choice was busy")
		}
		if second == first {
			t.Errorf("FreeOffset chose port offset %d, want a different one because %s is in use", second, l.Addr())
		}
		return
	}
	t.Error("test setup could not occupy a port, because another process always took it first")
}

// A program listening on ::1 would intercept clients that connect to localhost.
func TestIPv6ListenerCountsAsPortConflict(t *testing.T) {
	t.Parallel()
	_, port, _ := net.SplitHostPort(harness.FreePorts(t, 1)[0])
	l, err := net.Listen("tcp", "[::1]:"+port)
	if err != nil {
		harness.Skip(t, "IPv6 is unavailable: ", err)
	}
	defer l.Close()

	conflict := CheckPorts([]plan.Address{{Purpose: "HTTP", Addr: "127.0.0.1:" + port}})
	if conflict == nil || !strings.Contains(conflict.Error(), "[::1]:"+port) {
		t.Errorf("port conflict error = %v, want it to mention [::1]:%s", conflict, port)
	}
}

func TestBusyPortIsDetectedEvenIfBindSucceeds(t *testing.T) {
	t.Parallel()
	other, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()

	// Simulate macOS, where the bind succeeds.
	listen := func(network, _ string) (net.Listener, error) { return net.Listen(network, "127.0.0.1:0") }
	if err := probe(other.Addr().String(), listen); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("probing a busy port returned %v, want EADDRINUSE", err)
	}
}

func TestErrorSaysHowToFindProcessThatHoldsPort(t *testing.T) {
	t.Parallel()
	// No process can hold an invalid port, so none is identified.
	got := fmt.Sprint(CheckPorts([]plan.Address{{Purpose: "HTTP", Addr: "127.0.0.1:99999"}}))
	if want := "lsof -nP -sTCP:LISTEN -iTCP:99999"; !strings.Contains(got, want) {
		t.Errorf("port conflict error = %q, want it to contain %q", got, want)
	}
}
