// Package input validates what reaches a node from outside: keys, names and addresses.
package input

import (
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"

	"github.com/dengine/dengine/internal/security/access"
	"go.uber.org/zap"
)

// Errors of this package wrap one of these.
var (
	ErrBadInput = errors.New("bad input")
	ErrTooLarge = errors.New("too large")
)

// MaxKeyBytes is the maximum length of a key.
const MaxKeyBytes = 4 << 10

// CheckKey returns an error if key is empty or too long.
func CheckKey(key []byte) error {
	if len(key) == 0 {
		return fmt.Errorf("key: %w: it is empty", ErrBadInput)
	}
	if len(key) > MaxKeyBytes {
		return fmt.Errorf("key: %w: %d bytes, at most %d", ErrTooLarge, len(key), MaxKeyBytes)
	}
	return nil
}

// CheckContext returns an error if ctx is nil. Without this check, the first use of ctx would panic.
func CheckContext(ctx context.Context) error {
	if ctx == nil {
		return fmt.Errorf("context: %w: the context is nil", ErrBadInput)
	}
	return nil
}

// namePattern matches the names of nodes. Names are used in HTTP headers and paths.
var namePattern = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}$`)

// CheckName returns an error if no node can have this name.
func CheckName(id string) error {
	if !namePattern.MatchString(id) {
		return fmt.Errorf("name %q: %w: want 1 to 64 letters, digits, dots, dashes or underscores", id, ErrBadInput)
	}
	return nil
}

// CheckListen returns an error unless addr is a host:port to listen on, or empty for no port. The
// host may be empty. what names the port in the error.
func CheckListen(what, addr string) error {
	_, port, _ := net.SplitHostPort(addr) // the port is empty if addr is invalid
	if addr != "" && port == "" {
		return fmt.Errorf("%s listen address %q: want host:port", what, addr)
	}
	return nil
}

// WarnIfUnreachable logs a warning if only this host can reach a port of a node, although the port
// is advertised to other hosts. listen is the address on which the node listens, and advertised the
// one under which other hosts know it. setting is the name for listen.
func WarnIfUnreachable(log *zap.Logger, setting, listen, advertised string) {
	if advertised != "" && access.IsLoopback(listen) && !access.IsLoopback(advertised) {
		log.Warn("other hosts cannot reach this node; listen on an address they can reach, or on all interfaces (:PORT)",
			zap.String("setting", setting), zap.String("listen", listen), zap.String("initial_cluster", advertised))
	}
}
