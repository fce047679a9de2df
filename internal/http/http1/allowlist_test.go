package http1_test

import (
	"net"
	"slices"
	"testing"

	"github.com/dengine/dengine/internal/http/http1"
)

func TestParseHosts(t *testing.T) {
	t.Parallel()
	for list, want := range map[string][]string{
		"a":             {"a"},
		"a,b":           {"a", "b"},
		" a, b;c\td,\r": {"a", "b", "c", "d"},
		"::1,10.0.0.1":  {"::1", "10.0.0.1"},
		",":             nil,
		"a,b:8080":      nil,
		"http://a":      nil,
		"*.example":     nil,
	} {
		got, err := http1.ParseHosts(list)
		if !slices.Equal(got, want) {
			t.Errorf("ParseHosts(%q) = %q, want %q", list, got, want)
		}
		if (err != nil) != (want == nil) {
			t.Errorf("ParseHosts(%q): error = %v", list, err)
		}
	}
}

func TestLoopbackHosts(t *testing.T) {
	t.Parallel()
	for ip, restricted := range map[string]bool{"127.0.0.1": true, "127.0.1.1": true, "::1": true, "::": false, "192.0.2.1": false} {
		hosts := http1.LoopbackHosts(&net.TCPAddr{IP: net.ParseIP(ip)}, "", ":8081", "n1.test:8081")
		if problem := hosts.Check([]byte("n1.test:8081")); problem != nil {
			t.Errorf("on %s, the listener's own name is rejected: %v", ip, problem)
		}
		if rejected := hosts.Check([]byte("page.example")) != nil; rejected != restricted {
			t.Errorf("on %s, another name is rejected = %v, want %v", ip, rejected, restricted)
		}
	}
}

func TestHostsMatchWholeNames(t *testing.T) {
	t.Parallel()
	hosts := http1.Hosts{"DB.example."}
	for host, want := range map[string]bool{
		"db.EXAMPLE:80": true, "db.example.": true, "a.LocalHost.": true, "10.0.0.1:80": true, "[::1]:80": true,
		"a.db.example": false, "notlocalhost": false, "localhost.example": false, "127.0.0.1.example": false, "1.a.1": false,
	} {
		if got := hosts.Check([]byte(host)) == nil; got != want {
			t.Errorf("%s is allowed = %v, want %v", host, got, want)
		}
	}
}
