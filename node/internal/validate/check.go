// Package validate validates external input to a node, such as keys, names and addresses.
package validate

import (
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"

	"github.com/dengine/dengine/internal/security/access"
	"go.uber.org/zap"
)

// Validation errors wrap one of these sentinels.
var (
	ErrBadInput = errors.New("bad input")
	ErrTooLarge = errors.New("too large")
)

// MaxKeyBytes is the maximum length of a key.
const MaxKeyBytes = 4 << 10

// Key returns an error if key is empty or too long.
func Key(key []byte) error {
	if len(key) == 0 {
		return fmt.Errorf("key: %w: it is empty", ErrBadInput)
	}
	if len(key) > MaxKeyBytes {
		return fmt.Errorf("key: %w: %d bytes, at most %d", ErrTooLarge, len(key), MaxKeyBytes)
	}
	return nil
}

// Context returns an error if ctx is nil, which would otherwise cause a panic when it is first
// used.
func Context(ctx context.Context) error {
	if ctx == nil {
		return fmt.Errorf("context: %w: the context is nil", ErrBadInput)
	}
	return nil
}

// namePattern matches valid node names, which must be safe to use in HTTP headers and paths.
var namePattern = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}$`)

// Name returns an error if name is not a valid node name.
func Name(name string) error {
	if !namePattern.MatchString(name) {
		return fmt.Errorf("name %.100q: %w: want 1 to 64 letters, digits, dots, dashes or underscores", name, ErrBadInput)
	}
	return nil
}

// ListenAddr returns an error unless addr is a host:port or is empty, meaning disabled. The host
// may be omitted. label identifies the port in the error.
func ListenAddr(label, addr string) error {
	_, port, _ := net.SplitHostPort(addr) // the port is empty if addr is invalid
	if addr != "" && port == "" {
		return fmt.Errorf("%s listen address %q: want host:port", label, addr)
	}
	return nil
}

// WarnIfUnreachable logs a warning if a node listens on a loopback address but advertises a
// non-loopback one to other hosts. setting is the name of the setting that listen came from.
func WarnIfUnreachable(log *zap.Logger, setting, listen, advertised string) {
	if advertised != "" && access.IsLoopback(listen) && !access.IsLoopback(advertised) {
		log.Warn("other hosts cannot reach this node; listen on an address they can reach, or on all interfaces (:PORT)",
			zap.String("setting", setting), zap.String("listen", listen), zap.String("initial_cluster", advertised))
	}
}
