package certs_test

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

var start = time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC)

// issue creates certificates for hosts in a new directory and returns its path. See certs.ParseHost
// for the syntax.
func issue(t *testing.T, hosts ...string) string {
	t.Helper()
	dir := t.TempDir()
	issueAt(t, dir, start, false, hosts...)
	return dir
}

// issueAt is like issue but uses an existing directory and the given time.
func issueAt(t *testing.T, dir string, now time.Time, newCA bool, hosts ...string) {
	t.Helper()
	var parsed []certs.Host
	for _, s := range hosts {
		h, err := certs.ParseHost(s)
		if err != nil {
			t.Fatal(err)
		}
		parsed = append(parsed, h)
	}

	if _, err := certs.Issue(dir, now, newCA, parsed...); err != nil {
		t.Fatal(err)
	}
}

func open(t *testing.T, dir string, kind certs.Kind, now func() time.Time) *certs.Store {
	t.Helper()
	s, err := certs.Open(dir, kind, now, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func fixedClock() time.Time { return start }

// checkError checks that err contains want or, if want is empty, that err is nil.
func checkError(t *testing.T, what string, err error, want string) {
	t.Helper()
	if want == "" && err != nil {
		t.Errorf("%s: unexpected error: %v", what, err)
	}
	if !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("%s: error = %v, want it to contain %q", what, err, want)
	}
}

// connect performs a TLS handshake and returns the connection state on each side, along with any
// error seen by the client.
func connect(t *testing.T, client, server *tls.Config) (clientState, serverState tls.ConnectionState, err error) {
	t.Helper()
	l, err := tls.Listen("tcp", "127.0.0.1:0", server)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	accepted := make(chan tls.ConnectionState, 1)
	go func() {
		defer close(accepted)
		conn, err := l.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		// Give the client something to read. In TLS 1.3, it only finds out that its certificate was
		// rejected when it reads.
		if _, err := conn.Write([]byte("x")); err == nil {
			accepted <- conn.(*tls.Conn).ConnectionState()
		}
	}()

	raw, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	c := tls.Client(raw, client)
	if _, err := c.Read(make([]byte, 1)); err != nil {
		return clientState, serverState, err
	}
	return c.ConnectionState(), <-accepted, nil
}

// Nodes and balancers authenticate each other by name, regardless of their addresses.
func TestPeersAreAuthenticatedByNameInCertificate(t *testing.T) {
	t.Parallel()
	longName := strings.Repeat("N", 61) + "_.x"
	dir := issue(t, "n1=10.0.0.1,n1.example.org", longName, "lb:lb=10.0.0.9")
	other := issue(t, "n1")
	store := func(dir, host string, kind certs.Kind) *certs.Store {
		return open(t, filepath.Join(dir, host), kind, fixedClock)
	}
	n1, longNamed := store(dir, "n1", certs.Node), store(dir, longName, certs.Node)
	lb := store(dir, "lb", certs.Balancer)
	command := store(dir, "", certs.Other)
	untrustedNode := store(other, "n1", certs.Node)

	pair, err := tls.LoadX509KeyPair(filepath.Join(other, "n1", "node.crt"), filepath.Join(other, "n1", "node.key"))
	if err != nil {
		t.Fatal(err)
	}
	untrustedClient := &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{pair}}

	for _, c := range []struct {
		what           string
		client, server *tls.Config
		kind           certs.Kind // the client's identity, as seen by the server
		name           string
		err            string
	}{
		{"node to node", longNamed.Client(certs.Node, "n1"), n1.Server(), certs.Node, longName, ""},
		{"balancer to any node", lb.Client(certs.Node, ""), longNamed.Server(), certs.Balancer, "lb", ""},
		{"wrong node name", n1.Client(certs.Node, "n1"), longNamed.Server(), "", "", "want n1.node.dengine"},
		{"name differs in case", n1.Client(certs.Node, "N1"), n1.Server(), "", "", "want N1.node.dengine"},
		{"node instead of balancer", n1.Client(certs.Balancer, ""), longNamed.Server(), "", "", "want *.lb.dengine"},
		{"server uses another CA", n1.Client(certs.Node, ""), untrustedNode.Server(), "", "", "unknown authority"},
		{"client uses another CA", untrustedNode.HostClient("localhost"), n1.Server(), "", "", "authority"},
		{"CLI command", command.Client(certs.Node, "n1"), n1.Server(), certs.Other, "", ""},
		{"browser by name", command.HostClient("n1.example.org"), n1.Server(), certs.Other, "", ""},
		{"browser by address", command.HostClient("10.0.0.1"), n1.Server(), certs.Other, "", ""},
		{
			"browser with wrong address", command.HostClient("10.0.0.2"), n1.Server(), "", "",
			"valid for 10.0.0.1, 127.0.0.1, ::1, not 10.0.0.2",
		},
		{"untrusted client certificate", untrustedClient, n1.Server(), "", "", "authority"},
		{"untrusted client certificate on the public port", untrustedClient, lb.Public(), certs.Other, "", ""},
	} {
		t.Run(c.what, func(t *testing.T) {
			_, state, err := connect(t, c.client, c.server)
			checkError(t, "connect", err, c.err)
			if err != nil {
				return
			}

			kind, names := certs.Identify(&state)
			if kind != c.kind {
				t.Errorf("server identified the client as a %q, want %q", kind, c.kind)
			}
			if names.String() != c.name {
				t.Errorf("client name seen by the server = %q, want %q", names, c.name)
			}
		})
	}
}

// New connections use a replaced certificate, but only once the matching key is in place.
func TestReloadPicksUpNewCertificate(t *testing.T) {
	t.Parallel()
	dir := issue(t, "n1", "lb:lb")
	node := open(t, filepath.Join(dir, "n1"), certs.Node, fixedClock)
	lb := open(t, filepath.Join(dir, "lb"), certs.Balancer, fixedClock)
	server, public, client := node.Server(), lb.Public(), lb.Client(certs.Node, "n1")

	serial := func(server *tls.Config) string {
		t.Helper()
		state, _, err := connect(t, client, server)
		if server == public {
			state, _, err = connect(t, lb.HostClient("www.example.org"), server)
		}
		if err != nil {
			t.Fatal(err)
		}
		return state.PeerCertificates[0].SerialNumber.String()
	}
	first := serial(server)
	move := func(from, to string) {
		t.Helper()
		if err := os.Rename(filepath.Join(dir, from), filepath.Join(dir, to)); err != nil {
			t.Fatal(err)
		}
	}

	move("n1/node.key", "n1/old.key")
	issueAt(t, dir, start, false, "n1")
	move("n1/node.key", "n1/new.key")
	move("n1/old.key", "n1/node.key")
	for range 2 {
		checkError(t, "Reload with a mismatched key", node.Reload(), "private key does not match")
	}
	if serial(server) != first {
		t.Error("node switched to a certificate that does not match its key")
	}

	move("n1/new.key", "n1/node.key")
	if err := node.Reload(); err != nil {
		t.Errorf("Reload with the matching key: %v", err)
	}
	if serial(server) == first {
		t.Error("node is still using the old certificate after a reload")
	}

	// The balancer starts serving public.crt to its clients once the file exists.
	issueAt(t, dir, start, false, "web=www.example.org")
	move("web/node.crt", "lb/public.crt")
	move("web/node.key", "lb/public.key")
	if err := lb.Reload(); err != nil {
		t.Fatal(err)
	}
	serial(public)
}

// At each step of a CA rotation, updated hosts can still talk to hosts that are one step behind.
func TestCARotationKeepsHostsConnected(t *testing.T) {
	t.Parallel()
	dir := issue(t, "n1", "n2=10.0.0.2")
	n1 := open(t, filepath.Join(dir, "n1"), certs.Node, fixedClock)

	step := func(newCA bool) (n2 *certs.Store) {
		t.Helper()
		hosts, err := certs.Issue(dir, start, newCA)
		if err != nil {
			t.Fatalf("Issue(newCA=%t): %v", newCA, err)
		}
		if len(hosts) != 2 {
			t.Fatalf("Issue(newCA=%t) = %v, want 2 hosts", newCA, hosts)
		}

		n2 = open(t, filepath.Join(dir, "n2"), certs.Node, fixedClock)
		for _, pair := range [][2]*tls.Config{
			{n1.Client(certs.Node, "n2"), n2.Server()},
			{n2.Client(certs.Node, "n1"), n1.Server()},
			{n1.HostClient("10.0.0.2"), n2.Server()},
		} {
			if _, _, err := connect(t, pair[0], pair[1]); err != nil {
				t.Errorf("two nodes could not connect during a CA rotation: %v", err)
			}
		}

		if err := n1.Reload(); err != nil {
			t.Fatal(err)
		}
		return n2
	}
	authority := func(n2 *certs.Store) string {
		state, _, err := connect(t, n1.Client(certs.Node, ""), n2.Server())
		if err != nil {
			t.Fatal(err)
		}
		return string(state.PeerCertificates[0].AuthorityKeyId)
	}

	renewed, added, replaced := authority(step(false)), authority(step(true)), authority(step(false))
	if added != renewed {
		t.Errorf("right after a CA was added, the certificate is signed by %x, want the old CA %x", added, renewed)
	}
	if replaced == added {
		t.Errorf("after renewal, the certificate is still signed by the old CA %x, want the new CA", replaced)
	}
}

// An expired certificate makes connections fail until it is renewed, but is never fatal to the
// process.
func TestConnectionsFailUntilExpiredCertificateIsRenewed(t *testing.T) {
	t.Parallel()
	dir, now := issue(t, "n1"), start
	n1 := open(t, filepath.Join(dir, "n1"), certs.Node, func() time.Time { return now })
	client, server := n1.Client(certs.Node, "n1"), n1.Server()

	for _, c := range []struct {
		days                 int
		wantWarning, wantErr string
	}{
		{-1, "", ""}, // this host's clock is slow
		{240, "", ""},
		{250, "node.crt is valid until 2027-12-24T12:00:00Z", ""},
		{366, "node.crt is valid until 2027-12-24T12:00:00Z", "certificate has expired"},
	} {
		now = start.AddDate(0, 0, c.days)
		_, _, err := connect(t, client, server)
		checkError(t, fmt.Sprintf("connect after %d days", c.days), err, c.wantErr)
		checkError(t, fmt.Sprintf("expiry warning after %d days", c.days), n1.Expiring(), c.wantWarning)
	}

	open(t, filepath.Join(dir, "n1"), certs.Node, func() time.Time { return now })
	issueAt(t, dir, now, false, "n1")
	if err := n1.Reload(); err != nil {
		t.Fatal(err)
	}
	if _, _, err := connect(t, client, server); err != nil {
		t.Errorf("connection failed after the certificate was renewed: %v", err)
	}

	registry := prometheus.NewPedanticRegistry()
	security, err := access.OpenSecurity(access.Settings{
		Certs: filepath.Join(dir, "n1"), Kind: certs.Node,
		Ports: func(*access.Security) []access.Port { return nil }, ExtraWarnings: func(*access.Security) []string { return nil },
	}, func() time.Time { return now }, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	registry.MustRegister(security)

	metrics, err := registry.Gather()
	if err != nil {
		t.Fatalf("Gather: %v", err)
	}
	if len(metrics) != 3 {
		t.Fatalf("security metrics = %v, want 3 metrics", metrics)
	}

	metrics = metrics[1:]                          // skip the warning count
	for i, days := range []int{365, 365 - 366/3} { // expiry time, then renewal time
		name, leaf := metrics[i].GetName(), metrics[i].Metric[1]
		if got := leaf.Label[0].GetValue(); got != "node.crt" {
			t.Errorf("%s: file label = %q, want node.crt", name, got)
		}
		if got, want := leaf.Gauge.GetValue(), float64(now.AddDate(0, 0, days).Unix()); got != want {
			t.Errorf("%s = %.0f, want %.0f (%d days from now)", name, got, want, days)
		}
	}
}

// A node can still start if its CA expires long before its own certificate does.
func TestCertificatesLoadEvenIfCAHasExpired(t *testing.T) {
	t.Parallel()
	dir := issue(t, "n1")
	ca, err := tls.LoadX509KeyPair(dir+"/ca.crt", dir+"/ca.key")
	if err != nil {
		t.Fatal(err)
	}

	ca.Leaf.NotAfter = start.Add(time.Hour)
	der, err := x509.CreateCertificate(rand.Reader, ca.Leaf, ca.Leaf, ca.Leaf.PublicKey, ca.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	writeFile(t, dir+"/n1/ca.crt", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))

	n1 := open(t, filepath.Join(dir, "n1"), certs.Node, func() time.Time { return start.AddDate(0, 0, 1) })
	checkError(t, "expiry warning", n1.Expiring(), "ca.crt is valid until 2026-12-24T13:00:00Z")
}

// In a volume managed by Kubernetes, a key with loose permissions is accepted with a warning that
// explains how to tighten them.
func TestWorldReadableKeyIsOnlyAWarningInKubernetes(t *testing.T) {
	t.Parallel()
	dir := issue(t, "n1", "lb:lb")
	for name, kind := range map[string]certs.Kind{"n1": certs.Node, "lb": certs.Balancer} {
		hostDir := filepath.Join(dir, name)
		if err := errors.Join(os.Chmod(hostDir+"/"+string(kind)+".key", 0o644), os.Symlink(".", hostDir+"/..data")); err != nil {
			t.Fatal(err)
		}

		core, logs := observer.New(zap.WarnLevel)
		if _, err := certs.Open(hostDir, kind, fixedClock, zap.New(core)); err != nil {
			t.Errorf("Open(%s): %v", name, err)
		}
		if logs.FilterMessageSnippet("defaultMode").Len() != 1 {
			t.Errorf("Open(%s) logged %v, want one warning that mentions defaultMode", name, logs.All())
		}
	}
}

func TestPermissionErrorSuggestsKubernetesFSGroup(t *testing.T) {
	t.Parallel()
	if err := certs.ExplainPermission(os.ErrPermission); !strings.Contains(err.Error(), "fsGroup") {
		t.Errorf("ExplainPermission(ErrPermission) = %v, want it to mention fsGroup", err)
	}
	if err := certs.ExplainPermission(os.ErrNotExist); err != os.ErrNotExist {
		t.Errorf("ExplainPermission(ErrNotExist) = %v, want the error unchanged", err)
	}
}

// Each error must identify the file and suggest a fix.
func TestUnusableCertificatesAndKeysAreRejected(t *testing.T) {
	t.Parallel()
	otherCA := issue(t, "n1") + "/ca.crt"

	for _, c := range []struct {
		what    string
		corrupt func(dir string) error
		want    string
	}{
		{
			"missing certificate",
			func(dir string) error { return os.Remove(dir + "/n1/node.crt") },
			"n1/node.crt: no such file or directory: dengine-node certs creates",
		},
		{
			"world-readable key",
			func(dir string) error { return os.Chmod(dir+"/n1/node.key", 0o644) },
			"n1/node.key has mode 0644, but a key must be 0600 or 0640; run chmod 600 ",
		},
		{
			"world-readable key from a Secret",
			func(dir string) error { return os.Chmod(dir+"/n1/node.key", 0o444) },
			"set defaultMode: 0440",
		},
		{
			"empty ca.crt",
			func(dir string) error { return os.Truncate(dir+"/n1/ca.crt", 0) },
			"n1/ca.crt: no PEM certificate found",
		},
		{
			"ca.crt from another CA",
			func(dir string) error { return os.Rename(otherCA, dir+"/n1/ca.crt") },
			"cannot verify the certificate against ca.crt",
		},
		{
			"certificate for both a node and a balancer",
			func(dir string) error {
				host := certs.Host{Kind: certs.Node, Name: "n1", Addresses: []string{"lb.lb.dengine"}}
				_, err := certs.Issue(dir, start, false, host)
				return err
			},
			"no name that belongs to another kind of program",
		},
		{
			"balancer certificate on a node",
			func(dir string) error {
				return errors.Join(
					os.Rename(dir+"/lb/lb.crt", dir+"/n1/node.crt"),
					os.Rename(dir+"/lb/lb.key", dir+"/n1/node.key"),
				)
			},
			`DNS names ["lb.lb.dengine" "localhost"]: want NAME.node.dengine or *.node.dengine`,
		},
	} {
		t.Run(c.what, func(t *testing.T) {
			dir := issue(t, "n1", "lb:lb")
			if err := c.corrupt(dir); err != nil {
				t.Fatal(err)
			}

			_, err := certs.Open(filepath.Join(dir, "n1"), certs.Node, fixedClock, zap.NewNop())
			checkError(t, "Open", err, c.want)
		})
	}
}

func TestParseHost(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]certs.Host{
		"n1":                         {Kind: certs.Node, Name: "n1"},
		"n1=10.0.0.1,n1.example.org": {Kind: certs.Node, Name: "n1", Addresses: []string{"10.0.0.1", "n1.example.org"}},
		"lb:a_B.c=fd00::1":           {Kind: certs.Balancer, Name: "a_B.c", Addresses: []string{"fd00::1"}},
		"..=10.0.0.1":                {}, // would escape the output directory
		"a/b":                        {},
		"n1=10.0.0.1:8081":           {},
		"n1=https://n1":              {},
		"":                           {},
	} {
		h, err := certs.ParseHost(in)
		if wantErr := want.Name == ""; wantErr {
			if err == nil {
				t.Errorf("ParseHost(%q) = %+v, want an error", in, h)
			}
			continue
		}

		if err != nil {
			t.Errorf("ParseHost(%q): %v", in, err)
		} else if diff := cmp.Diff(want, h); diff != "" {
			t.Errorf("ParseHost(%q) mismatch (-want +got):\n%s", in, diff)
		}
	}
}

// Keys are only readable by their owner, and the CA's key is not copied to any host.
func TestPrivateKeysAreReadableOnlyByOwner(t *testing.T) {
	t.Parallel()
	keys := 0
	err := filepath.WalkDir(issue(t, "n1", "lb:lb"), func(path string, d fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".key" {
			return err
		}
		keys++
		info, err := d.Info()
		if err == nil && info.Mode().Perm() != 0o600 {
			t.Errorf("%s has mode %o, want 600", path, info.Mode())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	if keys != 3 {
		t.Errorf("found %d key files, want 3 (CA, node and balancer)", keys)
	}
}

// An OpenSSL CA often consists of ca.key and ca.pem.
func TestIssueKeepsKeyOfCAWithAnotherCertificateName(t *testing.T) {
	t.Parallel()
	dir := issue(t, "n1")
	crtFile, keyFile, pemFile := filepath.Join(dir, "ca.crt"), filepath.Join(dir, "ca.key"), filepath.Join(dir, "ca.pem")
	if err := os.Rename(crtFile, pemFile); err != nil {
		t.Fatal(err)
	}
	key := string(readFile(t, keyFile))

	_, err := certs.Issue(dir, start, false, certs.Host{Kind: certs.Node, Name: "n2"})
	checkError(t, "Issue without ca.crt", err, "ca.key exists but")

	writeFile(t, crtFile, readFile(t, pemFile)) // as the error suggests
	issueAt(t, dir, start, false, "n2")
	if string(readFile(t, keyFile)) != key {
		t.Error("ca.key was replaced")
	}
}

func TestIssueFinishesCreatingCAAfterCrash(t *testing.T) {
	t.Parallel()
	dir := issue(t, "n1")
	crtFile := filepath.Join(dir, "ca.crt")
	want := string(readFile(t, crtFile))
	if err := os.Rename(crtFile, crtFile+".pending"); err != nil {
		t.Fatal(err)
	}

	issueAt(t, dir, start, false, "n1")
	if got := string(readFile(t, crtFile)); got != want {
		t.Errorf("ca.crt = %q, want the pending certificate %q", got, want)
	}
}
