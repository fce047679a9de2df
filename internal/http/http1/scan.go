package http1

import "bytes"

// HeadScanner finds the end of a request's head as its bytes arrive. It also finds a bare LF, which
// fasthttp accepts without a trace. The zero value is at the beginning of a request.
type HeadScanner struct {
	HasEnded  bool
	HasBareLF bool

	hasText    bool // empty lines may precede the request
	lineLength int  // of the current line so far
	last       byte // of the current line
}

// Scan looks at the next bytes of the connection, and returns how many of them belong to the head.
func (s *HeadScanner) Scan(data []byte) (n int) {
	for n < len(data) && !s.HasEnded {
		text := data[n:]
		end := bytes.IndexByte(text, '\n')
		if end >= 0 {
			text = text[:end]
		}
		if len(text) > 0 {
			s.last = text[len(text)-1]
			s.lineLength += len(text)
			n += len(text)
		}
		if end >= 0 {
			s.endLine()
			n++
		}
	}
	return n
}

func (s *HeadScanner) endLine() {
	if s.last == '\r' {
		s.lineLength--
	} else {
		s.HasBareLF = true
	}
	s.HasEnded = s.hasText && s.lineLength == 0
	s.hasText = s.hasText || s.lineLength > 0
	s.lineLength = 0
	s.last = 0
}
