package process

import (
	"fmt"
	"net"
	"testing"

	"github.com/dengine/dengine/launcher/internal/plan"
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
