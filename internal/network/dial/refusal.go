package dial

import (
	"errors"
	"net"
	"strings"
)

// IsCertificateRefusal reports whether err is a TLS alert in which the server rejects our certificate, or
// the lack of one. Package tls does not export the type of the alerts it receives, so we go by their text.
func IsCertificateRefusal(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "remote error" && strings.Contains(op.Err.Error(), "certificate")
}
