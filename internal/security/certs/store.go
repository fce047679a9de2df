package certs

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"
)

// Store holds a process's certificates and can reload them at run time. All methods except Reload
// are safe for concurrent use. A nil *Store has no certificates and returns nil configurations,
// except from HostClient.
type Store struct {
	dir  string
	kind Kind
	name string // name that our certificate must be valid for; if empty, any name will do
	now  func() time.Time
	log  *zap.Logger

	// A balancer that has public.crt can start without its own key pair, in which case ca.crt is
	// optional too, as it is for one that only authenticates to backends. We record this at startup
	// because it is an error for the files to disappear later.
	publicOnly, startedWithoutCA bool

	hasBackends bool // load health.crt and backend.crt

	current         atomic.Pointer[snapshot]
	connections     sync.Map // set of weak.Pointer[connection], one per peer that presented a certificate
	modeWarningOnce sync.Once
}

// A snapshot holds the certificates that are currently in use.
type snapshot struct {
	cas    *authorities
	own    keyPair // empty for CLI commands
	public keyPair // empty if there is no public.crt

	health, backend keyPair // empty if there is no health.crt or backend.crt
}

// authorities holds the parsed contents of ca.crt. It is only replaced when the file changes, so it
// can be compared by pointer.
type authorities struct {
	pemData []byte
	roots   *x509.CertPool
	expiry  Expiry
}

// A keyPair is a certificate and its private key.
type keyPair struct {
	certificate tls.Certificate
	expiry      Expiry
}

// Open loads the certificates in dir, using now for all validity checks. The required files depend
// on kind:
//
//   - A node needs ca.crt, node.crt and node.key.
//   - A balancer needs ca.crt, lb.crt and lb.key, and may also have public.crt and public.key. If
//     its backends are not dengine nodes, the last two are sufficient. See
//     [Store.HostClient] for its optional health and backend key pairs.
//   - Anything else, such as a CLI command, only needs ca.crt.
//
// A node's or balancer's own key pair may also be named tls.crt and tls.key.
//
// Unlike Reload, Open accepts certificates that have expired or are not yet valid, so that the
// process can start and pick up valid ones later.
func Open(dir string, kind Kind, now func() time.Time, log *zap.Logger) (*Store, error) {
	return OpenAs(dir, kind, "", now, log)
}

// OpenAs is like Open but requires the certificate to be valid for name.
func OpenAs(dir string, kind Kind, name string, now func() time.Time, log *zap.Logger) (*Store, error) {
	s := &Store{dir: dir, kind: kind, name: name, now: now, log: log.Named("certs"), hasBackends: kind == Balancer}
	s.publicOnly = kind == Balancer && s.exists("public.crt") && !s.exists("lb.crt") && !s.exists("tls.crt")
	s.startedWithoutCA = s.publicOnly && !s.exists("ca.crt")
	return s.open()
}

// OpenForBackends is like Open, but for a balancer that does not serve TLS itself. It needs at least
// one of ca.crt, health.crt and backend.crt.
func OpenForBackends(dir string, now func() time.Time, log *zap.Logger) (*Store, error) {
	s := &Store{dir: dir, kind: Other, now: now, log: log.Named("certs"), hasBackends: true}
	s.startedWithoutCA = !s.exists("ca.crt") && s.hasIdentity()
	return s.open()
}

// open loads the files for the first time.
func (s *Store) open() (*Store, error) {
	cas, own, ownErr := s.loadOwn()
	public, publicErr := s.loadPublic()
	health, healthErr := s.loadIdentity("health")
	backend, backendErr := s.loadIdentity("backend")
	for _, err := range []error{ownErr, publicErr, healthErr, backendErr} {
		if err != nil && !errors.Is(err, errOutsideValidity) {
			return nil, err
		}
	}

	s.install(&snapshot{cas, own, public, health, backend})
	return s, nil
}

// Reload rereads the files and closes connections to any peers that ca.crt no longer trusts. If a
// file is unusable, Reload returns an error and keeps using its previous contents.
func (s *Store) Reload() error {
	next := *s.current.Load()
	cas, own, ownErr := s.loadOwn()
	if ownErr == nil {
		next.own = own
		if !bytes.Equal(cas.pemData, next.cas.pemData) {
			next.cas = cas
		}
	}

	public, publicErr := s.loadPublic()
	if publicErr == nil {
		next.public = public
	}
	health, healthErr := s.loadIdentity("health")
	if healthErr == nil || !s.exists("health.crt") { // stop presenting a certificate that was removed
		next.health = health
	}
	backend, backendErr := s.loadIdentity("backend")
	if backendErr == nil || !s.exists("backend.crt") {
		next.backend = backend
	}

	s.install(&next)
	s.closeUntrusted(next.cas)
	return errors.Join(ownErr, publicErr, healthErr, backendErr)
}

// install makes new connections use the certificates in snap.
func (s *Store) install(snap *snapshot) {
	before := s.Expiries()
	s.current.Store(snap)
	if after := s.Expiries(); !slices.Equal(before, after) {
		s.log.Info("certificates loaded", zap.String("dir", s.dir), zap.Any("certificates", after))
	}
}

// errOutsideValidity indicates that a certificate is expired or not yet valid, but otherwise usable.
// Functions that return it also return what they loaded.
var errOutsideValidity = errors.New("renew the certificate or correct this host's clock")

// validityError wraps errOutsideValidity for the certificate c in file's chain. Unlike package x509's
// error, the message omits the current time, so that it stays the same and is only logged once.
func validityError(file string, c *x509.Certificate) error {
	return fmt.Errorf("%s: the certificate %q is only valid from %s until %s: %w",
		file, c.Subject, c.NotBefore.Format(time.RFC3339), c.NotAfter.Format(time.RFC3339), errOutsideValidity)
}

// loadOwn loads ca.crt and our own key pair, which have to be validated together.
func (s *Store) loadOwn() (cas *authorities, own keyPair, err error) {
	if cas, err = s.loadAuthorities(); err != nil || s.kind == Other || s.publicOnly {
		return cas, own, err
	}

	name := string(s.kind)
	if !s.exists(name+".crt") && s.exists("tls.crt") {
		name = "tls" // the name used by Kubernetes Secrets
	}
	own, chain, err := s.loadPair(name)
	if err != nil {
		return nil, own, err
	}

	file := s.path(name + ".crt")
	if !identifies(chain[0], s.kind, s.name) {
		return nil, own, fmt.Errorf(
			"%s has the DNS names %q: want %s or %s, and no name that belongs to another kind of program",
			file, chain[0].DNSNames, s.kind.dnsName(cmp.Or(s.name, "NAME")), s.kind.dnsName("*"))
	}

	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		opts := x509.VerifyOptions{Roots: cas.roots, CurrentTime: s.now(), KeyUsages: []x509.ExtKeyUsage{usage}}
		paths, err := verify(chain, opts)
		var invalid x509.CertificateInvalidError
		if errors.As(err, &invalid) && invalid.Reason == x509.Expired {
			return cas, own, validityError(file, invalid.Cert)
		}
		if err != nil {
			return nil, own, fmt.Errorf("%s: cannot verify the certificate against ca.crt: %w", file, err)
		}

		// A path expires as soon as any of its certificates does, including those from ca.crt.
		// Peers only need one valid path, so use the one that lasts longest.
		var firstToExpire []*x509.Certificate
		for _, path := range paths {
			firstToExpire = append(firstToExpire, slices.MinFunc(path, byExpiry))
		}
		own.expiry = newExpiry(own.expiry.File, slices.MaxFunc(firstToExpire, byExpiry))
	}
	return cas, own, nil
}

// loadAuthorities loads ca.crt.
func (s *Store) loadAuthorities() (*authorities, error) {
	if s.startedWithoutCA && !s.exists("ca.crt") {
		return &authorities{roots: x509.NewCertPool()}, nil
	}

	text, err := s.read("ca.crt")
	if err != nil {
		return nil, err
	}
	all, err := parseCertificates(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", s.path("ca.crt"), err)
	}

	// Rotation adds the new CA alongside the old one, so report the latest expiry.
	cas := &authorities{pemData: text, roots: x509.NewCertPool(), expiry: newExpiry("ca.crt", slices.MaxFunc(all, byExpiry))}
	for _, c := range all {
		cas.roots.AddCert(c)
	}
	return cas, nil
}

// loadPublic loads the key pair that a balancer presents to its clients. It returns an empty pair
// if there is none.
func (s *Store) loadPublic() (keyPair, error) {
	hasPublic := s.kind == Balancer && s.exists("public.crt")
	if !hasPublic && !s.publicOnly {
		return keyPair{}, nil
	}
	return s.loadCurrent("public")
}

// loadIdentity loads a key pair that a balancer presents to its backends. It returns an empty pair if
// neither file exists.
func (s *Store) loadIdentity(name string) (keyPair, error) {
	if !s.hasBackends || !s.hasEitherFile(name) {
		return keyPair{}, nil
	}
	return s.loadCurrent(name)
}

// hasIdentity reports whether there is any part of a key pair to present to backends.
func (s *Store) hasIdentity() bool { return s.hasEitherFile("health") || s.hasEitherFile("backend") }

func (s *Store) hasEitherFile(pair string) bool {
	return s.exists(pair+".crt") || s.exists(pair+".key")
}

// loadCurrent loads a key pair that ca.crt need not vouch for, and checks that it is valid now.
func (s *Store) loadCurrent(name string) (keyPair, error) {
	p, chain, err := s.loadPair(name)
	if err != nil {
		return p, err
	}
	if leaf := chain[0]; s.now().Before(leaf.NotBefore) || s.now().After(leaf.NotAfter) {
		return p, validityError(s.path(name+".crt"), leaf)
	}
	return p, nil
}

// loadPair loads NAME.crt and NAME.key, and also returns the parsed certificate chain.
func (s *Store) loadPair(name string) (p keyPair, chain []*x509.Certificate, err error) {
	crt, crtErr := s.read(name + ".crt")
	key, keyErr := s.read(name + ".key")
	if err := cmp.Or(crtErr, keyErr); err != nil {
		return p, nil, err
	}

	if p.certificate, err = tls.X509KeyPair(crt, key); err == nil {
		chain, err = parseCertificates(crt)
	}
	if err != nil {
		return p, nil, fmt.Errorf("%s with its key: %w", s.path(name+".crt"), err)
	}

	p.expiry = newExpiry(name+".crt", slices.MinFunc(chain, byExpiry))
	return p, chain, nil
}

func (s *Store) path(name string) string { return filepath.Join(s.dir, name) }

// exists reports whether the named file exists, even if it is unreadable.
func (s *Store) exists(name string) bool {
	_, err := os.Lstat(s.path(name))
	return !errors.Is(err, fs.ErrNotExist)
}

// read reads a certificate or key file. It rejects a key that other users can read, unless the mode
// cannot be changed because the volume is read-only or managed by Kubernetes.
func (s *Store) read(name string) ([]byte, error) {
	path := s.path(name)
	info, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("%w: %s; in Kubernetes, use items in the Secret volume to rename files", err, s.adviseOnMissing(name))
	}

	if mode := info.Mode().Perm(); filepath.Ext(path) == ".key" && mode&^0o640 != 0 {
		if !isReadOnly(path) && !s.exists(kubeletLink) {
			return nil, fmt.Errorf("%s has mode %04o, but a key must be 0600 or 0640; run chmod 600 %[1]s, or %[3]s",
				path, mode, secretAdvice)
		}
		s.modeWarningOnce.Do(func() {
			s.log.Warn("other users may be able to read a key on a read-only volume: "+secretAdvice,
				zap.String("file", path), zap.Stringer("mode", mode))
		})
	}

	text, err := os.ReadFile(path)
	return text, ExplainPermission(err)
}

// adviseOnMissing returns the most likely fix if the named file is missing.
func (s *Store) adviseOnMissing(name string) string {
	switch pair := strings.TrimSuffix(name, filepath.Ext(name)); {
	case pair == "health", pair == "backend":
		return fmt.Sprintf("a client certificate needs both %s.crt and %[1]s.key, so add the missing file or remove the other", pair)
	case s.kind == Balancer && s.hasIdentity() && !s.hasEitherFile("lb") && !s.hasEitherFile("public") && !s.hasEitherFile("tls"):
		return "set tls to off if only the backends use TLS, or add public.crt and public.key to serve HTTPS"
	}
	return "dengine-node certs creates the certificates for all hosts; " +
		"a balancer without nodes needs only public.crt and public.key, or tls set to off if only its backends use TLS"
}

// kubeletLink is a symlink found in every volume whose files are managed by Kubernetes. It points
// to the current version of the files, so a chmod would be undone by the next update.
const kubeletLink = "..data"

// secretAdvice explains how to restrict the permissions of the files in a Kubernetes Secret.
const secretAdvice = "in Kubernetes, set defaultMode: 0440 on the Secret volume and fsGroup on the pod"

// ExplainPermission adds a suggested fix to a permission error from reading a key or tokens file.
// Other errors are returned unchanged.
func ExplainPermission(err error) error {
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("%w; chown the file to this program's user or group, or %s", err, secretAdvice)
	}
	return err
}

// isReadOnly reports whether path is on a read-only mount.
func isReadOnly(path string) bool {
	const readOnly = 1 // ST_RDONLY on Linux, MNT_RDONLY on macOS
	var volume unix.Statfs_t
	return unix.Statfs(path, &volume) == nil && volume.Flags&readOnly != 0
}

// parseCertificates parses the certificates in a PEM file. It returns an error if there are none.
func parseCertificates(pemData []byte) (all []*x509.Certificate, err error) {
	for block, rest := pem.Decode(pemData); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		all = append(all, c)
	}

	if len(all) == 0 {
		return nil, errors.New("no PEM certificate found")
	}
	return all, nil
}
