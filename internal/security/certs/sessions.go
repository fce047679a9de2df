package certs

import (
	"bytes"
	"crypto/tls"
	"slices"
	"sync"
	"time"
)

// maxSessionAge is how long sessions descend from one full handshake. Each resumption yields a new ticket,
// so without a limit, neither side would ever have to present its certificate again.
const maxSessionAge = time.Minute

// Sessions lets the connections to one server resume each other's TLS sessions. The server's certificate is
// still verified each time, against the CAs that are loaded then. The zero value is ready to use.
type Sessions struct {
	mu      sync.Mutex
	cache   tls.ClientSessionCache
	chain   [][]byte // the client certificate that the cached sessions stand for
	expires time.Time
}

// Resume returns a configuration for [Dial] that is like config, but resumes sessions if config came from
// [Store.HostClient].
func (s *Sessions) Resume(config *tls.Config) *tls.Config {
	if config == nil || config.ServerName == "" || config.GetConfigForClient == nil {
		return config
	}

	return &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		perConn, err := config.GetConfigForClient(hello)
		if err != nil {
			return nil, err
		}

		// Choose the certificate now, so that a reload during the handshake cannot file the session under
		// another one.
		own, err := perConn.GetClientCertificate(nil)
		if err != nil {
			return nil, err
		}
		perConn.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return own, nil }
		perConn.ClientSessionCache = s.cacheFor(own.Certificate, perConn.Time())
		return perConn, nil
	}}
}

// Suspend stops resuming sessions until the current ones would have expired. Call it if a handshake fails,
// because some servers issue tickets and then abort every handshake that presents one.
func (s *Sessions) Suspend() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cache = nil
}

// cacheFor returns the cache for connections that present chain, or nil if they must not resume.
func (s *Sessions) cacheFor(chain [][]byte, now time.Time) tls.ClientSessionCache {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !now.Before(s.expires) || !slices.EqualFunc(chain, s.chain, bytes.Equal) {
		s.cache = tls.NewLRUClientSessionCache(1)
		s.chain = chain
		s.expires = now.Add(maxSessionAge)
	}
	return s.cache
}
