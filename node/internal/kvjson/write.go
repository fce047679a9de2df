package kvjson

import (
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"unicode/utf8"
)

// escapes maps each byte that must be escaped in a JSON string to its escape sequence.
var escapes = func() (all [256]string) {
	for c := range ' ' {
		all[c] = fmt.Sprintf(`\u%04x`, c)
	}
	all['"'] = `\"`
	all['\\'] = `\\`
	all['\n'] = `\n`
	all['\r'] = `\r`
	all['\t'] = `\t`
	return all
}()

// An encoding holds what a byte becomes in a JSON string. Text that is itself JSON has a quote every
// few bytes, and looking up every byte is several times faster than branching on them.
type encoding struct {
	text [8]byte
	len  uint8
}

var encodings = func() (all [256]encoding) {
	for c := range all {
		all[c].len = uint8(copy(all[c].text[:], cmp.Or(escapes[c], string([]byte{byte(c)}))))
	}
	return all
}()

// denseBytes is how many bytes go through encodings after one that needs escaping.
const denseBytes = 64

// AppendField appends "name":"value", or "name_base64":"…" if the value is not UTF-8.
func AppendField(b []byte, name string, value []byte) []byte {
	b = append(b, '"')
	b = append(b, name...)

	n := unescapedLen(value, highBits)
	if n < len(value) && !utf8.Valid(value[n:]) {
		b = append(b, `_base64":"`...)
		b = base64.StdEncoding.AppendEncode(b, value)
		return append(b, '"')
	}

	b = append(b, `":"`...)
	b = append(b, value[:n]...)
	if n == len(value) { // common case: plain ASCII
		return append(b, '"')
	}
	return appendStringTail(b, value[n:])
}

// FieldLen returns the number of bytes that AppendField would append.
func FieldLen(name string, value []byte) int {
	n := len(`"":""`) + len(name)
	if !utf8.Valid(value) {
		return n + len("_base64") + base64.StdEncoding.EncodedLen(len(value))
	}

	for len(value) > 0 {
		plain := unescapedLen(value, 0)
		dense := value[plain:min(plain+denseBytes, len(value))]
		n += plain
		for _, c := range dense {
			n += int(encodings[c].len)
		}
		value = value[plain+len(dense):]
	}
	return n
}

// appendStringTail appends s with JSON escaping, followed by the closing quote.
func appendStringTail(b, s []byte) []byte {
	var buf [denseBytes * len(encoding{}.text)]byte
	for len(s) > 0 {
		plain := unescapedLen(s, 0)
		dense := s[plain:min(plain+denseBytes, len(s))]
		n := 0
		for _, c := range dense {
			*(*[8]byte)(buf[n:]) = encodings[c].text
			n += int(encodings[c].len)
		}

		b = append(b, s[:plain]...)
		b = append(b, buf[:n]...)
		s = s[plain+len(dense):]
	}
	return append(b, '"')
}

const (
	eachByte = 0x0101010101010101 // multiply by c to repeat c in every byte
	highBits = eachByte << 7      // the high bit of every byte
)

// unescapedLen returns the length of the longest prefix of s that needs no escaping in a JSON
// string. stop is either 0, or highBits to stop at non-ASCII bytes as well. For speed, it scans 32
// and then 8 bytes at a time.
func unescapedLen(s []byte, stop uint64) int {
	rest := s
	for len(rest) >= 32 {
		found := escapeMask(rest, stop) | escapeMask(rest[8:], stop) | escapeMask(rest[16:], stop) | escapeMask(rest[24:], stop)
		if found&highBits != 0 {
			break
		}
		rest = rest[32:]
	}

	for len(rest) >= 8 && escapeMask(rest, stop)&highBits == 0 {
		rest = rest[8:]
	}

	n := len(s) - len(rest)
	for n < len(s) && escapes[s[n]] == "" && uint64(s[n])&stop == 0 {
		n++
	}
	return n
}

// escapeMask tests the first eight bytes of s in parallel. The result has one of highBits set if
// and only if some byte needs escaping or has a bit in common with stop.
//
// It relies on the fact that (x - eachByte*n) &^ x has one of highBits set if and only if some byte
// of x is less than n.
func escapeMask(s []byte, stop uint64) uint64 {
	word := binary.LittleEndian.Uint64(s)
	low := word ^ eachByte*2          // only quotes and control characters become less than 0x21
	backslash := word ^ eachByte*'\\' // only backslashes become 0
	return (low-eachByte*0x21)&^low | (backslash-eachByte)&^backslash | word&stop
}
