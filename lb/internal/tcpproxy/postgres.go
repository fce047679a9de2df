package tcpproxy

import (
	"encoding/binary"
	"time"
)

// maxStartupBytes is the size of the largest startup message that we recognise.
const maxStartupBytes = 1 << 10

// isStartupMessage reports whether p is a PostgreSQL client's first message, which consists of a
// length followed by either protocol version 3.x or an encryption request. Cancel requests
// (0x04d2162e) are excluded because they are never answered.
func isStartupMessage(p []byte) bool {
	if len(p) < 8 || int(binary.BigEndian.Uint32(p)) != len(p) {
		return false
	}
	isVersion3 := p[4] == 0 && p[5] == 3
	isEncryptionRequest := p[4] == 4 && p[5] == 0xd2 && p[7] != 0x2e
	return isVersion3 || isEncryptionRequest
}

// wasTerminated reports whether PostgreSQL ended the session unasked, which is the first sign of a
// shutdown. Refused logins don't count, because a server that is full may refuse a check too. Other
// protocols don't either, since their servers also have the last word after a request to quit.
func (l *link) wasTerminated() bool {
	return l.isPostgres && l.reason == ByBackend && l.closedAfterResponse && time.Since(l.start) > retryInterval
}
