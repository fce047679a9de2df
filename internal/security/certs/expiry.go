package certs

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// Expiry describes when a certificate file expires. For a chain, this is the earliest expiry of any
// of its certificates.
type Expiry struct {
	File    string    `json:"file"`
	Subject string    `json:"subject"` // subject of the first certificate to expire
	Expires time.Time `json:"expires"`
	// RenewFrom is when expiry warnings start. By then, less than a third of the certificate's
	// lifetime and less than six months remain.
	RenewFrom time.Time `json:"renew_from"`
}

// maxWarningPeriod limits how far in advance we warn about expiry. Without it, warnings for a CA
// would start years early.
const maxWarningPeriod = 180 * 24 * time.Hour

func newExpiry(file string, c *x509.Certificate) Expiry {
	warningPeriod := min(c.NotAfter.Sub(c.NotBefore)/3, maxWarningPeriod)
	return Expiry{
		File:      file,
		Subject:   c.Subject.String(),
		Expires:   c.NotAfter,
		RenewFrom: c.NotAfter.Add(-warningPeriod),
	}
}

func byExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// Expiries returns the expiry times of the loaded certificates. For ca.crt, it uses the last
// certificate to expire.
func (s *Store) Expiries() []Expiry {
	if s == nil || s.current.Load() == nil {
		return nil
	}
	snap := s.current.Load()
	all := []Expiry{snap.cas.expiry, snap.own.expiry, snap.public.expiry, snap.health.expiry, snap.backend.expiry}
	return slices.DeleteFunc(all, func(e Expiry) bool { return e.File == "" })
}

// Expiring returns an error listing any certificates that have expired or are about to.
func (s *Store) Expiring() (err error) {
	for _, e := range s.Expiries() {
		if s.now().After(e.RenewFrom) {
			err = errors.Join(err, fmt.Errorf(
				"%s is valid until %s, when the certificate %q expires; replace the file before then or connections will fail",
				s.path(e.File), e.Expires.Format(time.RFC3339), e.Subject))
		}
	}
	return err
}
