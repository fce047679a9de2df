package routes

import (
	"bytes"
	"encoding/binary"
	"mime"
	"strings"
)

// appendComparableBody appends a request's body in a form that is the same for all of its retries.
// Clients choose a new boundary each time they send a multipart body (RFC 2046, section 5.1.1),
// so the text between the boundaries stands for such a body.
func appendComparableBody(b []byte, contentType string, body []byte) []byte {
	mediaType, parameters, err := mime.ParseMediaType(contentType)
	boundary := parameters["boundary"]
	if err != nil || !strings.HasPrefix(mediaType, "multipart/") || boundary == "" {
		return append(b, body...)
	}
	b = append(b, mediaType...)
	for text := range bytes.SplitSeq(body, []byte("--"+boundary)) {
		b = binary.AppendUvarint(b, uint64(len(text)))
		b = append(b, text...)
	}
	return b
}
