package httpmsg

import (
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
)

// IDHeader carries the ID that identifies a request to the client, balancer and backend. If the
// client supplies a valid ID, it is preserved.
const IDHeader = "X-Request-Id"

const maxIDLength = 128

// validID reports whether a client-supplied request ID is safe to use in logs and headers.
func validID(v []byte) bool {
	for _, c := range v {
		switch {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9':
		case c == '-', c == '_', c == '.', c == ':', c == '/', c == '+', c == '=', c == '~', c == '@':
		default:
			return false
		}
	}
	return len(v) > 0 && len(v) <= maxIDLength
}

// appendNewID appends a random ID of 16 hex digits to dst.
func appendNewID(dst []byte) []byte {
	var number [8]byte
	binary.BigEndian.PutUint64(number[:], rand.Uint64())
	return hex.AppendEncode(dst, number[:])
}
