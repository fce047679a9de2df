package http1

import "bytes"

// HeadScanner incrementally finds the end of a request's headers. It also detects bare LFs, which
// fasthttp silently accepts. The zero value is ready to scan a new request.
type HeadScanner struct {
	Done      bool
	HasBareLF bool

	started    bool // seen a non-blank line; blank lines may precede the request
	lineLength int  // bytes seen so far on the current line
	last       byte // last byte seen on the current line
}

// Scan consumes data up to the end of the headers and returns the number of bytes consumed.
func (s *HeadScanner) Scan(data []byte) (n int) {
	for n < len(data) && !s.Done {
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

	s.Done = s.started && s.lineLength == 0
	s.started = s.started || s.lineLength > 0
	s.lineLength = 0
	s.last = 0
}
