package process

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/test/harness"
)

// All ports at the offset are free: if one of them is taken, the result is another offset.
func TestFreeOffset(t *testing.T) {
	t.Parallel()
	o := plan.Options{BalancerKind: plan.Dengine, LogLevel: "info"}
	for range 5 { // another test may take the port meanwhile
		first := FreeOffset(o, 0)
		taken := o
		if _, err := fmt.Sscanf(first, "--port-offset %d", &taken.PortOffset); err != nil {
			t.Fatalf("%q: got %v, want --port-offset and a number", first, err)
		}
		p, err := plan.New(taken, plan.GrowNames(nil, 3))
		if err != nil {
			t.Fatal(err)
		}
		l, err := net.Listen("tcp", p.Nodes[2].Advertised.Raft)
		if err != nil {
			continue
		}
		defer l.Close()
		if second := FreeOffset(o, 0); second == first || second == "" {
			t.Errorf("%s again, although %s is taken", first, p.Nodes[2].Advertised.Raft)
		}
		return
	}
	t.Error("other programs keep taking the ports")
}

// A program on ::1 would get the requests of clients that connect to localhost.
func TestPortOfLocalhostOnIPv6(t *testing.T) {
	t.Parallel()
	_, port, _ := net.SplitHostPort(harness.FreePorts(t, 1)[0])
	l, err := net.Listen("tcp", "[::1]:"+port)
	if err != nil {
		harness.Skip(t, "no IPv6 here: ", err)
	}
	defer l.Close()
	conflict := CheckPorts([]plan.Address{{Purpose: "HTTP", Addr: "127.0.0.1:" + port}})
	if conflict == nil || !strings.Contains(conflict.Error(), "[::1]:"+port) {
		t.Errorf("conflict = %v, want one that names [::1]:%s", conflict, port)
	}
}
