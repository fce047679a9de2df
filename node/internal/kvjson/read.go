// Package kvjson reads and writes the JSON representation of keys and values used in the API and in
// backups. JSON strings must be valid UTF-8, so binary data is base64-encoded in a field whose name
// ends in _base64. Errors wrap validate.ErrBadInput.
package kvjson

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/dengine/dengine/node/internal/validate"
)

// An Object decodes a JSON object one field at a time. It is stricter than encoding/json in that
// field names must match exactly and duplicates are rejected, so two parsers cannot interpret the
// same request differently. It is also faster, since it only falls back to encoding/json for
// error messages.
type Object struct {
	data   []byte
	rest   []byte // unread portion of data
	known  []string
	trying bool // a call to Try is in progress
}

// EachField parses the JSON object in data and calls read with the name of each field. read must
// consume the field's value with Value or Values. Fields that are not listed in known are rejected.
func EachField(data []byte, known []string, read func(o *Object, name string) error) error {
	if !utf8.Valid(data) {
		return fmt.Errorf("body: %w: not UTF-8; send binary data in a field whose name ends in _base64", validate.ErrBadInput)
	}

	o := &Object{data: data, rest: data}
	if err := o.Fields("body", known, read); err != nil {
		return err
	}
	if len(o.skipSpace()) > 0 {
		return o.unexpected("body", wantObject)
	}
	return nil
}

// Fields is like EachField but consumes a nested object. label identifies the object in errors.
func (o *Object) Fields(label string, known []string, read func(o *Object, name string) error) error {
	o.known = known
	seen := 0 // bitmask of indexes into known
	return o.each('{', '}', label, wantObject, func() error {
		o.known = known // may have been overwritten by a nested object
		name, err := o.text(label)
		if err != nil {
			return err
		}
		if !o.accept(':') {
			return o.unexpected(label, wantObject)
		}

		i := slices.Index(known, string(name))
		switch {
		case i < 0:
			return fmt.Errorf("%s: %w: unknown field %.100q: want %s", label, validate.ErrBadInput, name, strings.Join(known, ", "))
		case seen&(1<<i) != 0:
			return fmt.Errorf("%s: %w: given twice", name, validate.ErrBadInput)
		}
		seen |= 1 << i
		return read(o, known[i])
	})
}

// Elements consumes an array, calling read to consume each element.
func (o *Object) Elements(name string, read func() error) error {
	return o.each('[', ']', name, "a list", read)
}

// Try calls read to consume a value. If read fails, Try skips the value and returns the failure as
// readErr, so that parsing can continue. It returns err only if the value is not valid JSON.
func (o *Object) Try(name string, read func() error) (readErr, err error) {
	start := o.rest
	o.trying = true
	readErr = read()
	o.trying = false
	if readErr == nil {
		return nil, nil
	}

	dec := json.NewDecoder(bytes.NewReader(start))
	if dec.Decode(new(json.RawMessage)) != nil {
		return nil, o.unexpected(name, "valid JSON")
	}
	o.rest = start[dec.InputOffset():]
	return readErr, nil
}

// Bool consumes a boolean.
func (o *Object) Bool(name string) (bool, error) {
	lit := o.literal()
	if lit != "true" && lit != "false" {
		return false, o.unexpected(name, "true or false")
	}
	return lit == "true", nil
}

// Int consumes an integer.
func (o *Object) Int(name string) (int64, error) {
	lit := o.literal()
	n, err := strconv.ParseInt(lit, 10, 64)
	if err != nil || !json.Valid([]byte(lit)) {
		return 0, o.unexpected(name, "a 64-bit integer")
	}
	return n, nil
}

// literal consumes a value other than a string, array or object.
func (o *Object) literal() string {
	rest := o.skipSpace()
	end := max(0, bytes.IndexAny(rest, ",}] \t\r\n"))
	o.rest = rest[end:]
	return string(rest[:end])
}

// Value consumes a string and returns its contents, decoding them if name ends in _base64. The
// result may alias the input.
func (o *Object) Value(name string) ([]byte, error) {
	text, err := o.text(name)
	if err != nil || !strings.HasSuffix(name, "_base64") {
		return text, err
	}

	value, err := base64.StdEncoding.Strict().DecodeString(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w: not base64: %w", name, validate.ErrBadInput, err)
	}
	return value, nil
}

// text consumes a string.
func (o *Object) text(name string) ([]byte, error) {
	rest := o.skipSpace()
	if !o.accept('"') {
		if name == "ttl" { // many other APIs take a number of seconds
			return nil, o.unexpected(name, `a string with a unit, such as "30s"`)
		}
		return nil, o.unexpected(name, "a string")
	}

	end := 1 + unescapedLen(o.rest, 0)
	if end < len(rest) && rest[end] == '"' { // fast path: no escape sequences
		o.rest = rest[end+1:]
		return rest[1:end:end], nil
	}

	text, size, err := unescape(o.rest)
	if errors.Is(err, errSurrogate) {
		return nil, fmt.Errorf("%s: %w: %w", name, validate.ErrBadInput, err)
	}
	if err != nil {
		return nil, o.unexpected(name, "a string")
	}
	o.rest = o.rest[size:]
	return text, nil
}

// Values consumes an array of strings, decoding each one like Value and passing it to add.
func (o *Object) Values(name string, add func([]byte) error) error {
	return o.each('[', ']', name, "a list of strings", func() error {
		v, err := o.Value(name)
		if err != nil {
			return err
		}
		return add(v)
	})
}

// each calls read for each comma-separated element between the opening and closing delimiters. want
// describes the expected value in errors.
func (o *Object) each(opening, closing byte, name, want string, read func() error) error {
	if !o.accept(opening) {
		return o.unexpected(name, want)
	}
	if o.accept(closing) {
		return nil
	}

	for more := true; more; more = o.accept(',') {
		if err := read(); err != nil {
			return err
		}
	}
	if !o.accept(closing) {
		return o.unexpected(name, want)
	}
	return nil
}

// skipSpace skips whitespace and returns the remaining input.
func (o *Object) skipSpace() []byte {
	if len(o.rest) > 0 && o.rest[0] <= ' ' { // avoid the call for compact JSON
		o.rest = bytes.TrimLeft(o.rest, " \t\r\n")
	}
	return o.rest
}

// accept skips whitespace and then consumes c if it is the next byte. It reports whether it did.
func (o *Object) accept(c byte) bool {
	rest := o.skipSpace()
	if len(rest) == 0 || rest[0] != c {
		return false
	}
	o.rest = rest[1:]
	return true
}

// wantObject is the start of an error's description of an object. unexpected appends the field
// names.
const wantObject = "a JSON object with "

// unexpected returns the error for invalid JSON or a value of the wrong type.
func (o *Object) unexpected(name, want string) error {
	if want == wantObject {
		want += strings.Join(o.known, ", ")
	}

	// Try checks the syntax itself. Rescanning the body for each bad value would take quadratic time.
	if !o.trying {
		if err := json.Unmarshal(o.data, new(json.RawMessage)); err != nil {
			return fmt.Errorf("%s: %w: must be %s: the body is not JSON: %w", name, validate.ErrBadInput, want, err)
		}
	}
	return fmt.Errorf("%s: %w: must be %s", name, validate.ErrBadInput, want)
}
