package http1

// RequestLine finds a bare LF in the first line of a request. fasthttp accepts it, and keeps no
// sign of it. The zero value is at the beginning of a request.
type RequestLine struct {
	HasBareLF bool

	last     byte
	hasText  bool // empty lines may precede the request
	hasEnded bool
}

// Scan looks at the next bytes of the connection. It ignores what follows the line.
func (l *RequestLine) Scan(data []byte) {
	for _, c := range data {
		switch {
		case l.hasEnded:
			return
		case c == '\n':
			l.HasBareLF = l.HasBareLF || l.last != '\r'
			l.hasEnded = l.hasText
		case c != '\r':
			l.hasText = true
		}
		l.last = c
	}
}
