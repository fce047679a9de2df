package message

import (
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
)

// IDHeader has the id of a request, for client, balancer and backend. It is the client's id if the
// client has sent one.
const IDHeader = "X-Request-Id"

const longestID = 128

// isID reports whether a client's id for a request is safe in logs and headers.
func isID(v []byte) bool {
	for _, c := range v {
		switch {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9':
		case c == '-', c == '_', c == '.', c == ':', c == '/', c == '+', c == '=', c == '~', c == '@':
		default:
			return false
		}
	}
	return len(v) > 0 && len(v) <= longestID
}

// appendNewID appends a random id of 16 hex digits.
func appendNewID(dst []byte) []byte {
	var number [8]byte
	binary.BigEndian.PutUint64(number[:], rand.Uint64())
	return hex.AppendEncode(dst, number[:])
}
