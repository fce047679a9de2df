package hostlist_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/network/hostlist"
	"github.com/google/go-cmp/cmp"
)

var parseTests = []struct{ text, hosts, names, err string }{
	{text: "a, B.example.com ,c.", hosts: "a b.example.com c.", names: "a b c"},
	{text: "d-{0..2}.nodes", hosts: "d-0.nodes d-1.nodes d-2.nodes", names: "d-0 d-1 d-2"},
	{text: "n{09..10},m{9..10}", hosts: "n09 n10 m9 m10", names: "n09 n10 m9 m10"},
	{text: "10.0.0.{1..2}", hosts: "10.0.0.1 10.0.0.2", names: "ip-10-0-0-1 ip-10-0-0-2"},
	{text: "[FD00:0::1],::1,::ffff:10.0.0.1", hosts: "fd00::1 ::1 10.0.0.1", names: "ip-fd00--1 ip---1 ip-10-0-0-1"},
	{text: "", err: "empty entry"},
	{text: "a,,b", err: "empty entry"},
	{text: "a:8081", err: "without a port"},
	{text: "[::1]:8081", err: "without a port"},
	{text: "http://a", err: "want a host name"},
	{text: "a b", err: "want a host name"},
	{text: "-a", err: "want a host name"},
	{text: "fe80::1%eth0", err: "want a host name"},
	{text: "10.0.0.{255..256}", err: "want a host name"},
	{text: "n{3..1}", err: "ascending range"},
	{text: "n{1,2}", err: "ascending range"},
	{text: "n{a..c}", err: "ascending range"},
	{text: "n{1..2}{1..2}", err: "ascending range"},
	{text: "n{0..99999999999999999999}", err: "ascending range"},
	{text: "n{0..999999}", err: "limit is 256"},
	{text: "n{1..200},m{1..200}", err: "limit is 256"},
}

func TestParseExpandsAndValidatesHosts(t *testing.T) {
	t.Parallel()
	for _, tc := range parseTests {
		hosts, err := hostlist.Parse(tc.text)
		if tc.err == "" {
			if err != nil {
				t.Errorf("Parse(%q): %v", tc.text, err)
			}
		} else if err == nil || !strings.Contains(err.Error(), tc.err) {
			t.Errorf("Parse(%q): error = %v, want it to contain %q", tc.text, err, tc.err)
		}
		if got := strings.Join(hosts, " "); got != tc.hosts {
			t.Errorf("Parse(%q) = %q, want %q", tc.text, got, tc.hosts)
		}

		var names []string
		for _, host := range hosts {
			names = append(names, hostlist.Name(host))
		}
		if got := strings.Join(names, " "); got != tc.names {
			t.Errorf("node names for %q = %q, want %q", tc.text, got, tc.names)
		}
	}
}

func TestExpandedHostsKeepTheirSchemeAndPort(t *testing.T) {
	t.Parallel()
	got, err := hostlist.Expand("https://N{1..2}:8443,[::1]:808{1..2}")
	if err != nil {
		t.Fatalf("Expand: %v", err)
	}

	want := []string{"https://N1:8443", "https://N2:8443", "[::1]:8081", "[::1]:8082"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("Expand mismatch (-want +got):\n%s", diff)
	}
}

func TestOnlyASingleRangeOfHostnamesCanBeExtended(t *testing.T) {
	t.Parallel()
	got := hostlist.Extend("D-{1..2}.nodes")
	if want := []string{"d-1.nodes", "d-2.nodes", "d-3.nodes"}; len(got) < 3 || !slices.Equal(got[:3], want) {
		t.Errorf("extended host list = %q, want prefix %q", got, want)
	}

	for _, text := range []string{"n1,n2", "n{1..2},m", "m,n{1..2}", "10.0.0.{1..3}", "fd00::{1..3}"} {
		if got := hostlist.Extend(text); got != nil {
			t.Errorf("Extend(%q) returned %d hosts, want none", text, len(got))
		}
	}
}

// FuzzParse checks that Parse's result is bounded in length, survives a round trip and is a prefix
// of Extend's result.
func FuzzParse(f *testing.F) {
	for _, tc := range parseTests {
		f.Add(tc.text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		hosts, err := hostlist.Parse(text)
		if err != nil {
			return
		}
		if len(hosts) == 0 || len(hosts) > 256 {
			t.Fatalf("Parse returned %d hosts, want 1 to 256", len(hosts))
		}

		again, err := hostlist.Parse(strings.Join(hosts, ","))
		if err != nil {
			t.Fatalf("reparsing %q: %v", hosts, err)
		}
		if diff := cmp.Diff(hosts, again); diff != "" {
			t.Fatalf("hosts changed in a round trip (-want +got):\n%s", diff)
		}

		extended := hostlist.Extend(text)
		if extended != nil && !slices.Equal(extended[:len(hosts)], hosts) {
			t.Fatalf("extended host list = %q, want prefix %q", extended, hosts)
		}
	})
}
