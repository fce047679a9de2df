package kvjson

import (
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

	n += len(value)
	for i := unescapedLen(value, 0); i < len(value); i = unescapedLen(value, 0) {
		n += len(escapes[value[i]]) - 1
		value = value[i+1:]
	}
	return n
}

// appendStringTail appends s with JSON escaping, followed by the closing quote.
func appendStringTail(b, s []byte) []byte {
	for {
		n := unescapedLen(s, 0)
		b = append(b, s[:n]...)
		if n == len(s) {
			return append(b, '"')
		}
		b = append(b, escapes[s[n]]...)
		s = s[n+1:]
	}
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
