package memlimit

import "github.com/dengine/dengine/internal/network/connlimit"

// connBytes is the memory used by an idle or waiting connection, including its kernel socket. TLS
// connections use twice as much. Large requests and responses are budgeted separately.
const connBytes = 32 << 10

// ClientConns returns how many client connections fit in an eighth of a node's memory limit.
func ClientConns(memory uint64, hasTLS bool) int {
	conns := memory / 8 / connBytes
	if hasTLS {
		conns /= 2
	}
	return int(max(minConns, conns))
}

// minConns is the lowest connection limit at which any port still works. For example, all members
// must be able to handshake at the same time.
const minConns = 64

// OtherConns returns the connection limit for the health port, and for Raft connections that have
// not completed their handshake. It allows 1/64 of the node's memory limit, subject to the open
// file limit.
func OtherConns(memory uint64) int {
	return min(int(max(minConns, memory/64/connBytes)), connlimit.MaxAuxConns(connlimit.FileLimit()))
}

// AdminConns is like OtherConns, but for the admin port and each Unix socket in the data directory.
func AdminConns(memory uint64) int {
	return min(OtherConns(memory), connlimit.MaxAdminConns(connlimit.FileLimit()))
}
