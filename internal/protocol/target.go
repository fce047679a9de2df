package protocol

import "bytes"

// IsKV reports whether a request target belongs to the key-value API. Nodes route by the path as it
// was sent, so no other spelling reaches that API.
func IsKV(target []byte) bool {
	path, _, _ := bytes.Cut(target, []byte("?"))
	return string(path) == PathKV || bytes.HasPrefix(path, []byte(PathKey))
}
