package http1

import (
	"bytes"
	"iter"
)

// Field is a header line.
type Field struct {
	Name  []byte
	Value []byte // without the white space around it
}

// Is reports whether the field has a name, in upper or lower case.
func (f *Field) Is(name string) bool { return EqualFold(f.Name, name) }

// EqualFold reports whether b and s are equal apart from the case of ASCII letters.
func EqualFold(b []byte, s string) bool {
	if len(b) != len(s) {
		return false
	}
	for i, c := range b {
		if c != s[i] && lower(c) != lower(s[i]) {
			return false
		}
	}
	return true
}

// HasPrefixFold reports whether b begins with prefix, apart from the case of ASCII letters.
func HasPrefixFold(b []byte, prefix string) bool {
	return len(b) >= len(prefix) && EqualFold(b[:len(prefix)], prefix)
}

func lower(c byte) byte {
	if c >= 'A' && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}

// Elements returns the elements of a list that is separated by commas, without white space and
// without empty elements (RFC 9110, section 5.6.1).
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

// IsMediaType reports whether a value of Content-Type, or an element of Accept, is a certain media
// type, with any parameters.
func IsMediaType(value []byte, mediaType string) bool {
	value, _, _ = bytes.Cut(value, []byte(";"))
	return EqualFold(bytes.Trim(value, " \t"), mediaType)
}
