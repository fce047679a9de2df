package certs_test

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/google/go-cmp/cmp"
)

// Renewal must take a host's addresses from the certificate that the host uses.
func TestRenewalKeepsCurrentAddresses(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ name, dir, current, leftover string }{
		{"leftover copy", "certs", "node.crt", "old.crt"},
		{"leftover tls.crt", "certs", "node.crt", "tls.crt"},
		{"host that uses tls.crt", "certs", "tls.crt", "old.crt"},
		{"brackets in the directory's name", "certs [prod]", "node.crt", "old.crt"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), tt.dir)
			issueAs := func(file, host string) {
				issueAt(t, dir, start, false, host)
				if err := os.Rename(filepath.Join(dir, "n1", "node.crt"), filepath.Join(dir, "n1", file)); err != nil {
					t.Fatal(err)
				}
			}
			issueAs(tt.leftover, "n1=10.0.0.1")
			issueAs(tt.current, "n1=10.0.0.5")

			hosts, err := certs.Issue(dir, start, false)
			if err != nil {
				t.Fatalf("renewal: %v", err)
			}

			for _, h := range hosts {
				slices.Sort(h.Addresses)
			}
			want := []certs.Host{{
				Kind: certs.Node, Name: "n1",
				Addresses: []string{"10.0.0.5", "127.0.0.1", "::1", "localhost", "n1.node.dengine"},
			}}
			if diff := cmp.Diff(want, hosts); diff != "" {
				t.Errorf("renewed hosts mismatch (-want +got):\n%s", diff)
			}
		})
	}
}

func TestRenewalCoversNodeAndBalancerOnSameHost(t *testing.T) {
	t.Parallel()
	hosts, err := certs.Issue(issue(t, "n1", "lb:n1"), start, false)
	if err != nil {
		t.Fatalf("renewal: %v", err)
	}

	var kinds []certs.Kind
	for _, h := range hosts {
		kinds = append(kinds, h.Kind)
	}
	if diff := cmp.Diff([]certs.Kind{certs.Balancer, certs.Node}, kinds); diff != "" {
		t.Errorf("kinds of renewed certificates mismatch (-want +got):\n%s", diff)
	}
}

// The Python client drops the final dot before it compares a host name with those in a certificate.
func TestNamesInCertificateHaveNoFinalDot(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	host := certs.Host{Kind: certs.Node, Name: "n1", Addresses: []string{"kv.test.", "both.test", "both.test."}}
	if _, err := certs.Issue(dir, start, false, host); err != nil {
		t.Fatal(err)
	}

	cert, err := tls.LoadX509KeyPair(filepath.Join(dir, "n1", "node.crt"), filepath.Join(dir, "n1", "node.key"))
	if err != nil {
		t.Fatal(err)
	}
	want := []string{"both.test", "kv.test", "localhost", "n1.node.dengine"}
	if diff := cmp.Diff(want, cert.Leaf.DNSNames); diff != "" {
		t.Errorf("names in the certificate mismatch (-want +got):\n%s", diff)
	}
}
