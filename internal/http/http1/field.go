package http1

import (
	"bytes"
	"iter"
)

// A Field is a single header line.
type Field struct {
	Name  []byte
	Value []byte // with surrounding whitespace trimmed
}

// Is reports whether the field has the given name, ignoring case.
func (f *Field) Is(name string) bool { return EqualFold(f.Name, name) }

// EqualFold reports whether b and s are equal, ignoring ASCII case.
func EqualFold(b []byte, s string) bool {
	if len(b) != len(s) {
		return false
	}
	for i, c := range b {
		if c != s[i] && toLower(c) != toLower(s[i]) {
			return false
		}
	}
	return true
}

// HasPrefixFold reports whether b starts with prefix, ignoring ASCII case.
func HasPrefixFold(b []byte, prefix string) bool {
	return len(b) >= len(prefix) && EqualFold(b[:len(prefix)], prefix)
}

func toLower(c byte) byte {
	if c >= 'A' && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}

// Elements iterates over a comma-separated list, trimming whitespace and skipping empty elements
// (RFC 9110, section 5.6.1).
func Elements(list []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for element := range bytes.SplitSeq(list, []byte(",")) {
			element = bytes.Trim(element, " \t")
			if len(element) > 0 && !yield(element) {
				return
			}
		}
	}
}

// IsMediaType reports whether a Content-Type value or Accept element matches mediaType. Parameters
// are ignored.
func IsMediaType(value []byte, mediaType string) bool {
	value, _, _ = bytes.Cut(value, []byte(";"))
	return EqualFold(bytes.Trim(value, " \t"), mediaType)
}
