package cluster

import (
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/network/relay"
)

// A partitioned node can only reach nodes on its own side, and a slow node adds its delay to every
// round trip.
func TestNetworkFaultsAffectOnlyExpectedLinks(t *testing.T) {
	t.Parallel()
	nodes := []string{"n1", "n2", "n3"}
	for _, tt := range []struct {
		partitioned []string
		want        string
	}{
		{nil, ""},
		{[]string{"n1"}, "n1-n2 n1-n3 n1-clients n1-probers"},
		{[]string{"n1", "n2"}, "n1-n3 n1-clients n1-probers n2-n3 n2-clients n2-probers"},
		{nodes, "n1-clients n1-probers n2-clients n2-probers n3-clients n3-probers"},
	} {
		f := faults{}
		for _, name := range tt.partitioned {
			f[name] = fault{partitioned: true}
		}

		cut, _ := f.links(nodes)
		var pairs []string
		for i := 0; i+1 < len(cut); i += 2 {
			if cut[i+1] != (relay.Link{From: cut[i].To, To: cut[i].From}) {
				t.Errorf("link %v is cut in only one direction, want both", cut[i])
			}
			pairs = append(pairs, cut[i].From+"-"+cut[i].To)
		}
		if got := strings.Join(pairs, " "); got != tt.want {
			t.Errorf("with nodes %v partitioned, the broken links are %q, want %q", tt.partitioned, got, tt.want)
		}
	}

	const ms = time.Millisecond
	_, slow := faults{"n1": {delay: 50 * ms}, "n2": {delay: 20 * ms}}.links(nodes)
	for _, tt := range []struct {
		a, b string
		want time.Duration
	}{{"n1", "n3", 50 * ms}, {"n1", "n2", 70 * ms}, {"n2", relay.Clients, 20 * ms}, {"n3", relay.Clients, 0}} {
		if got := slow[relay.Link{From: tt.a, To: tt.b}] + slow[relay.Link{From: tt.b, To: tt.a}]; got != tt.want {
			t.Errorf("round-trip delay between %s and %s = %v, want %v", tt.a, tt.b, got, tt.want)
		}
	}
}
