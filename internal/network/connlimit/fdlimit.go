package connlimit

import (
	"math"
	"syscall"

	"go.uber.org/zap"
)

// FileLimitHint is the fix suggested in warnings about the open file limit.
const FileLimitHint = "raise the open file limit (ulimit -n, or LimitNOFILE= in the systemd unit)"

// FileLimit returns the process's limit on open files, including sockets. Package syscall has
// already raised the soft limit to the hard limit at startup.
func FileLimit() int {
	var l syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l); err != nil || l.Cur > math.MaxInt32 {
		return math.MaxInt32
	}
	return int(l.Cur)
}

// MaxClientConns returns how much of the given file limit is available for client connections and,
// in a proxy, backend connections. The rest is reserved for the two other ports (see MaxAuxConns)
// and for the process's own log, peers and health checks.
func MaxClientConns(files int) int { return files - min(files/3, 1024) - 2*MaxAuxConns(files) }

// MaxAuxConns returns the connection limit for an auxiliary port, such as one for operators, health
// checks or peers that have not yet authenticated.
func MaxAuxConns(files int) int { return files / 16 }

// MaxAdminConns returns the connection limit for an admin port. MaxClientConns reserves enough
// descriptors for two such ports.
func MaxAdminConns(files int) int { return min(MaxAuxConns(files), 256) }

// Clamp caps requested at available, but never lowers it below 1. It logs a warning about the given
// setting if it has to reduce the value.
func Clamp(requested, available int, setting string, log *zap.Logger) int {
	granted := min(requested, max(1, available))
	if granted < requested {
		log.Warn("the open file limit is too low for "+setting, zap.Int("asked", requested), zap.Int("given", granted),
			zap.Int("files", FileLimit()), zap.String("remedy", FileLimitHint+", or lower "+setting))
	}
	return granted
}
