package memlimit

import "github.com/dengine/dengine/internal/network/connlimit"

// connBytes is the memory of a connection that is idle or waits, with its socket in the kernel. TLS
// doubles it. Long requests and responses have a share of their own.
const connBytes = 32 << 10

// ClientConns returns how many client connections fit in an eighth of a node's memory limit.
func ClientConns(memory uint64, hasTLS bool) int {
	conns := memory / 8 / connBytes
	if hasTLS {
		conns /= 2
	}
	return int(max(minConns, conns))
}

// minConns is what every port needs to work, for example for the handshakes of all members at the same time.
const minConns = 64

// OtherConns returns how many connections the health port may have, and the Raft port before their
// handshake: as many as fit in a 64th of a node's memory limit, and as the limit on open files allows.
func OtherConns(memory uint64) int {
	return min(int(max(minConns, memory/64/connBytes)), connlimit.ForOthers(connlimit.Files()))
}

// AdminConns is like OtherConns, for the admin port, and for each socket in the data directory.
func AdminConns(memory uint64) int {
	return min(OtherConns(memory), connlimit.ForAdmins(connlimit.Files()))
}
