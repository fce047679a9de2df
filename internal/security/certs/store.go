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
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"
)

// Store has the certificates of a program, and replaces them while the program runs. Its methods
// may be called concurrently, except Reload. A nil *Store has no certificates, and its
// configurations are nil, except that of HostClient.
type Store struct {
	dir  string
	kind Kind
	name string // that the program's certificate must have; "": any
	now  func() time.Time
	log  *zap.Logger

	// A balancer with public.crt may start without its own pair, and then also without ca.crt.
	// Files that disappear later are errors.
	isPublicOnly, startedWithoutCA bool

	current     atomic.Pointer[loaded]
	connections sync.Map // has a key weak.Pointer[connection] for each peer with a certificate
	warnOfMode  sync.Once
}

// loaded has the content of the files that are in use.
type loaded struct {
	cas    *authorities
	own    pair // empty for commands
	public pair // empty without public.crt
}

// authorities has the content of ca.crt. The pointer changes only if the file does.
type authorities struct {
	text   []byte
	roots  *x509.CertPool
	expiry Expiry
}

// pair is a certificate with its key.
type pair struct {
	certificate tls.Certificate
	expiry      Expiry
}

// Open reads the certificates in dir: ca.crt for every kind of program, node.crt and node.key for
// a node, and lb.crt, lb.key and the optional public.crt and public.key for a balancer. A program's
// own pair can also have the names tls.crt and tls.key. A command, whose kind is Other, needs only
// ca.crt, and a balancer without nodes only public.crt and public.key.
// now is the clock for all decisions about validity.
//
// Open accepts certificates that have expired or are not valid yet, so that the program runs when
// better ones arrive. Reload returns an error for them.
func Open(dir string, kind Kind, now func() time.Time, log *zap.Logger) (*Store, error) {
	return OpenAs(dir, kind, "", now, log)
}

// OpenAs is like Open for a program whose certificate must be valid for this name.
func OpenAs(dir string, kind Kind, name string, now func() time.Time, log *zap.Logger) (*Store, error) {
	s := &Store{dir: dir, kind: kind, name: name, now: now, log: log.Named("certs")}
	s.isPublicOnly = kind == Balancer && s.has("public.crt") && !s.has("lb.crt") && !s.has("tls.crt")
	s.startedWithoutCA = s.isPublicOnly && !s.has("ca.crt")
	cas, own, ownErr := s.loadOwn()
	public, publicErr := s.loadPublic()
	for _, err := range []error{ownErr, publicErr} {
		if err != nil && !errors.Is(err, errNotValidNow) {
			return nil, err
		}
	}
	s.use(&loaded{cas, own, public})
	return s, nil
}

// Reload reads the files again, and closes the connections of peers that ca.crt no longer vouches
// for. If files cannot be used, Reload returns an error, and their old content stays in use.
func (s *Store) Reload() error {
	next := *s.current.Load()
	cas, own, ownErr := s.loadOwn()
	if ownErr == nil {
		next.own = own
		if !bytes.Equal(cas.text, next.cas.text) {
			next.cas = cas
		}
	}
	public, publicErr := s.loadPublic()
	if publicErr == nil {
		next.public = public
	}
	s.use(&next)
	s.closeUntrusted(next.cas)
	return errors.Join(ownErr, publicErr)
}

// use makes l the certificates for new connections.
func (s *Store) use(l *loaded) {
	before := s.Expiries()
	s.current.Store(l)
	if after := s.Expiries(); !slices.Equal(before, after) {
		s.log.Info("certificates loaded", zap.String("dir", s.dir), zap.Any("certificates", after))
	}
}

// errNotValidNow means that files are complete, and only the time is wrong. The functions that
// return it also return the content of the files.
var errNotValidNow = errors.New("renew the certificate or correct this host's clock")

// notValidNow returns the error for a certificate in the chain of a file. Unlike the error of package
// x509, its text does not have the present time, so that it is logged once.
func notValidNow(file string, c *x509.Certificate) error {
	return fmt.Errorf("%s: the certificate %q is only valid from %s until %s: %w",
		file, c.Subject, c.NotBefore.Format(time.RFC3339), c.NotAfter.Format(time.RFC3339), errNotValidNow)
}

// loadOwn reads ca.crt and the program's own pair, which only work together.
func (s *Store) loadOwn() (cas *authorities, own pair, err error) {
	if cas, err = s.loadAuthorities(); err != nil || s.kind == Other || s.isPublicOnly {
		return cas, own, err
	}
	name := string(s.kind)
	if !s.has(name+".crt") && s.has("tls.crt") {
		name = "tls" // as in a Secret of Kubernetes
	}
	own, chain, err := s.loadPair(name)
	if err != nil {
		return nil, own, err
	}
	file := s.path(name + ".crt")
	if !isFor(chain[0], s.kind, s.name) {
		return nil, own, fmt.Errorf("%s has the DNS names %q: want %s or %s, and no name that belongs to another kind of program",
			file, chain[0].DNSNames, s.kind.dnsName(cmp.Or(s.name, "NAME")), s.kind.dnsName("*"))
	}
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		paths, err := verify(chain, x509.VerifyOptions{Roots: cas.roots, CurrentTime: s.now(), KeyUsages: []x509.ExtKeyUsage{usage}})
		var invalid x509.CertificateInvalidError
		if errors.As(err, &invalid) && invalid.Reason == x509.Expired {
			return cas, own, notValidNow(file, invalid.Cert)
		}
		if err != nil {
			return nil, own, fmt.Errorf("%s: cannot verify the certificate against ca.crt: %w", file, err)
		}
		// The paths also have the certificates from ca.crt. One valid path is enough for a peer.
		var ends []*x509.Certificate
		for _, path := range paths {
			ends = append(ends, slices.MinFunc(path, byExpiry))
		}
		own.expiry = expiry(own.expiry.File, slices.MaxFunc(ends, byExpiry))
	}
	return cas, own, nil
}

// loadAuthorities reads ca.crt.
func (s *Store) loadAuthorities() (*authorities, error) {
	if s.startedWithoutCA && !s.has("ca.crt") {
		return &authorities{roots: x509.NewCertPool()}, nil
	}
	text, err := s.read("ca.crt")
	if err != nil {
		return nil, err
	}
	all, err := parse(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", s.path("ca.crt"), err)
	}
	// A CA is replaced by adding a new one to the file, so the last one to expire counts.
	cas := &authorities{text: text, roots: x509.NewCertPool(), expiry: expiry("ca.crt", slices.MaxFunc(all, byExpiry))}
	for _, c := range all {
		cas.roots.AddCert(c)
	}
	return cas, nil
}

// loadPublic reads the pair for the clients of a balancer. The pair is empty if there is none.
func (s *Store) loadPublic() (pair, error) {
	hasPublic := s.kind == Balancer && s.has("public.crt")
	if !hasPublic && !s.isPublicOnly {
		return pair{}, nil
	}
	p, chain, err := s.loadPair("public")
	if err == nil && (s.now().Before(chain[0].NotBefore) || s.now().After(chain[0].NotAfter)) {
		err = notValidNow(s.path("public.crt"), chain[0])
	}
	return p, err
}

// loadPair reads NAME.crt and NAME.key. It also returns all certificates in NAME.crt.
func (s *Store) loadPair(name string) (p pair, chain []*x509.Certificate, err error) {
	crt, crtErr := s.read(name + ".crt")
	key, keyErr := s.read(name + ".key")
	if err := cmp.Or(crtErr, keyErr); err != nil {
		return p, nil, err
	}
	if p.certificate, err = tls.X509KeyPair(crt, key); err == nil {
		chain, err = parse(crt)
	}
	if err != nil {
		return p, nil, fmt.Errorf("%s with its key: %w", s.path(name+".crt"), err)
	}
	p.expiry = expiry(name+".crt", slices.MinFunc(chain, byExpiry))
	return p, chain, nil
}

func (s *Store) path(name string) string { return filepath.Join(s.dir, name) }

// has reports whether a file exists, even if it cannot be read.
func (s *Store) has(name string) bool {
	_, err := os.Lstat(s.path(name))
	return !errors.Is(err, fs.ErrNotExist)
}

// read reads a certificate or a key. Other users of the host must not be able to read a key,
// unless its mode cannot be changed: on a read-only volume, or on one that Kubernetes writes.
func (s *Store) read(name string) ([]byte, error) {
	path := s.path(name)
	info, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("%w: dengine-node certs creates the certificates for all hosts; a balancer without nodes needs only public.crt and public.key; "+
			"in Kubernetes, use items in the Secret volume to rename files", err)
	}
	if mode := info.Mode().Perm(); filepath.Ext(path) == ".key" && mode&^0o640 != 0 {
		if !isReadOnly(path) && !s.has(kubeletLink) {
			return nil, fmt.Errorf("%s has mode %04o, but a key must be 0600 or 0640; run chmod 600 %[1]s, or %[3]s", path, mode, secretAdvice)
		}
		s.warnOfMode.Do(func() {
			s.log.Warn("other users may be able to read a key on a read-only volume: "+secretAdvice,
				zap.String("file", path), zap.Stringer("mode", mode))
		})
	}
	text, err := os.ReadFile(path)
	return text, ExplainPermission(err)
}

// kubeletLink is in each volume whose files Kubernetes writes. It leads to their current version, so
// the next update would undo a chmod.
const kubeletLink = "..data"

// secretAdvice says how the files of a Secret get a mode with which only the program can read them.
const secretAdvice = "in Kubernetes, set defaultMode: 0440 on the Secret volume and fsGroup on the pod"

// ExplainPermission adds the remedy to an error that denies the reading of a file with secrets. It
// returns any other error unchanged.
func ExplainPermission(err error) error {
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("%w; chown the file to this program's user or group, or %s", err, secretAdvice)
	}
	return err
}

// isReadOnly reports whether a file is on a volume that is mounted read-only.
func isReadOnly(path string) bool {
	const readOnly = 1 // ST_RDONLY on Linux, MNT_RDONLY on macOS
	var volume unix.Statfs_t
	return unix.Statfs(path, &volume) == nil && volume.Flags&readOnly != 0
}

// parse returns the certificates of a PEM file, at least one.
func parse(text []byte) (all []*x509.Certificate, err error) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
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
