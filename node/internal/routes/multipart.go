package routes

import (
	"bytes"
	"encoding/binary"
	"mime"
	"strings"
)

// appendCanonicalBody appends body to b in a form that is stable across retries. Clients generate a
// new boundary every time they send a multipart body (RFC 2046, section 5.1.1), so the boundaries
// are left out.
func appendCanonicalBody(b []byte, contentType string, body []byte) []byte {
	mediaType, parameters, err := mime.ParseMediaType(contentType)
	boundary := parameters["boundary"]
	if err != nil || !strings.HasPrefix(mediaType, "multipart/") || boundary == "" {
		return append(b, body...)
	}

	b = append(b, mediaType...)
	for part := range bytes.SplitSeq(body, []byte("--"+boundary)) {
		b = binary.AppendUvarint(b, uint64(len(part)))
		b = append(b, part...)
	}
	return b
}
