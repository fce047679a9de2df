package certs

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// Expiry says until when the certificate in a file is valid. The first expiry in its chain counts.
type Expiry struct {
	File    string    `json:"file"`
	Subject string    `json:"subject"` // of the certificate in the chain that expires first
	Expires time.Time `json:"expires"`
	// RenewFrom is the time from which operators are warned: less than a third of the lifetime is
	// left then, and less than half a year.
	RenewFrom time.Time `json:"renew_from"`
}

// earliestWarning is how long before the expiry the first warning comes at most. A third of a CA's
// lifetime would be years.
const earliestWarning = 180 * 24 * time.Hour

func expiry(file string, c *x509.Certificate) Expiry {
	warning := min(c.NotAfter.Sub(c.NotBefore)/3, earliestWarning)
	return Expiry{
		File:      file,
		Subject:   c.Subject.String(),
		Expires:   c.NotAfter,
		RenewFrom: c.NotAfter.Add(-warning),
	}
}

func byExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// Expiries returns when the certificates in use expire. For ca.crt, the certificate that expires
// last counts.
func (s *Store) Expiries() []Expiry {
	if s == nil || s.current.Load() == nil {
		return nil
	}
	l := s.current.Load()
	return slices.DeleteFunc([]Expiry{l.cas.expiry, l.own.expiry, l.public.expiry}, func(e Expiry) bool { return e.File == "" })
}

// Expiring returns an error that names the certificates that have expired or will expire soon.
func (s *Store) Expiring() (err error) {
	for _, e := range s.Expiries() {
		if s.now().After(e.RenewFrom) {
			err = errors.Join(err, fmt.Errorf("%s is valid until %s, when the certificate %q expires; replace the file before then or connections will fail",
				s.path(e.File), e.Expires.Format(time.RFC3339), e.Subject))
		}
	}
	return err
}
