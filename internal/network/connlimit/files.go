package connlimit

import (
	"math"
	"syscall"

	"go.uber.org/zap"
)

// raiseFileLimit tells operators how to raise the limit.
const raiseFileLimit = "raise the open file limit (ulimit -n, or LimitNOFILE= in the systemd unit)"

// Files returns how many files the process may have open, connections included. Go's runtime has
// already raised the soft limit to the hard limit (package syscall).
func Files() int {
	var l syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l); err != nil || l.Cur > math.MaxInt32 {
		return math.MaxInt32
	}
	return int(l.Cur)
}

// ForClients returns how many of files may be client connections, and in a proxy also backend
// connections. The rest is for the two other ports (ForOthers) and for the process itself: its log,
// its peers and its health checks.
func ForClients(files int) int { return files - min(files/3, 1024) - 2*ForOthers(files) }

// ForOthers returns how many connections a port may have that is not for clients. Such ports serve
// operators, health checks, and peers that are not authenticated yet.
func ForOthers(files int) int { return files / 16 }

// ForAdmins returns how many connections an admin port may have. ForClients leaves room for two
// such ports.
func ForAdmins(files int) int { return min(ForOthers(files), 256) }

// Fit returns asked, or room if that is lower. Then it also logs a warning that names the setting.
// The result is at least 1.
func Fit(asked, room int, setting string, log *zap.Logger) int {
	given := min(asked, max(1, room))
	if given < asked {
		log.Warn("the open file limit is too low for "+setting, zap.Int("asked", asked), zap.Int("given", given),
			zap.Int("files", Files()), zap.String("remedy", raiseFileLimit+", or lower "+setting))
	}
	return given
}
