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

// isTLSAlert reports whether p is a single TLS record with an alert, such as close_notify. TLS 1.3 disguises
// alerts as data, but none of PostgreSQL's messages is as short as their two bytes.
func isTLSAlert(p []byte) bool {
	const (
		header       = 5
		alert, data  = 21, 23     // record types
		alertInTLS13 = 2 + 1 + 16 // followed by the real type and the authentication tag
	)
	if len(p) < header || int(binary.BigEndian.Uint16(p[3:])) != len(p)-header {
		return false
	}
	return p[0] == alert || (p[0] == data && len(p) == header+alertInTLS13)
}

// wasTerminated reports whether PostgreSQL had the last word in a session, which is the first sign of a
// shutdown. Either side may close first, since a client hangs up once it has read a fatal error or the end of
// TLS. Refused logins don't count, because a server that is full may refuse a check too. Other protocols
// don't either, since their servers also have the last word after a request to quit.
func (l *link) wasTerminated() bool {
	closedByPeer := l.reason == ByBackend || l.reason == ByClient
	return l.isPostgres && closedByPeer && l.closedAfterResponse && time.Since(l.start) > retryInterval
}
