package kvjson

import (
	"encoding/hex"
	"errors"
	"unicode/utf16"
	"unicode/utf8"
)

var (
	errNotString = errors.New("not a JSON string")
	errSurrogate = errors.New("unpaired surrogate (RFC 8259, 8.2)")
)

// unescapes maps the byte after a backslash to the one that the two stand for.
var unescapes = [256]byte{'"': '"', '\\': '\\', '/': '/', 'b': '\b', 'f': '\f', 'n': '\n', 'r': '\r', 't': '\t'}

// unescape decodes the JSON string whose opening quote precedes s, and returns how much of s it takes
// up. encoding/json is several times slower, and silently replaces unpaired surrogates.
func unescape(s []byte) (text []byte, size int, err error) {
	for size < len(s) && s[size] != '"' {
		if s[size] == '\\' {
			size++
		}
		size++
	}
	if size >= len(s) {
		return nil, 0, errNotString
	}

	text = make([]byte, 0, size)
	for i := 0; i < size; i++ {
		switch c := s[i]; {
		case c < ' ':
			return nil, 0, errNotString
		case c != '\\':
			text = append(text, c)
		case unescapes[s[i+1]] != 0:
			i++
			text = append(text, unescapes[s[i]])
		default:
			r, n, err := unescapeRune(s[i:size])
			if err != nil {
				return nil, 0, err
			}
			text = utf8.AppendRune(text, r)
			i += n - 1
		}
	}
	return text, size + 1, nil
}

const codeUnitLen = len(`\u0000`)

// unescapeRune decodes the \u escape or surrogate pair at the start of s and returns its length.
func unescapeRune(s []byte) (r rune, size int, err error) {
	r, ok := codeUnit(s)
	if !ok {
		return 0, 0, errNotString
	}
	if !utf16.IsSurrogate(r) {
		return r, codeUnitLen, nil
	}

	low, _ := codeUnit(s[codeUnitLen:])
	if r = utf16.DecodeRune(r, low); r == utf8.RuneError {
		return 0, 0, errSurrogate
	}
	return r, 2 * codeUnitLen, nil
}

func codeUnit(s []byte) (r rune, ok bool) {
	if len(s) < codeUnitLen || s[0] != '\\' || s[1] != 'u' {
		return 0, false
	}
	var b [2]byte
	_, err := hex.Decode(b[:], s[2:codeUnitLen])
	return rune(b[0])<<8 | rune(b[1]), err == nil
}
