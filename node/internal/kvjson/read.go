// Package kvjson reads and writes the JSON objects for keys and values, in the API and in backups. JSON
// strings must be UTF-8, so other bytes are encoded as base64, in a field whose name ends in _base64.
// Errors wrap input.ErrBadInput.
package kvjson

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/dengine/dengine/node/internal/input"
)

// Object reads the fields of a JSON object one by one. It is stricter than encoding/json: the names
// must match exactly, and none may occur twice. Otherwise two programs could read the same request
// differently. It is also faster, since it uses encoding/json only for strings with escape
// sequences, and for errors.
type Object struct {
	data   []byte
	rest   []byte // the end of data, which has not been read yet
	known  []string
	trying bool // a call to Try is in progress
}

// EachField parses data, a JSON object, and calls read with the name of each field. read must
// consume the value with Value or Values. A field whose name is not in known is an error.
func EachField(data []byte, known []string, read func(o *Object, name string) error) error {
	if !utf8.Valid(data) {
		return fmt.Errorf("body: %w: not UTF-8; send binary data in a field whose name ends in _base64", input.ErrBadInput)
	}
	o := &Object{data: data, rest: data}
	err := o.Fields("body", known, read)
	if err == nil && len(o.skipSpace()) > 0 {
		return o.unexpected("body", wantObject)
	}
	return err
}

// Fields consumes a value that must be an object, as EachField does. what names it in errors.
func (o *Object) Fields(what string, known []string, read func(o *Object, name string) error) error {
	o.known = known
	seen := 0 // a bit for each known field
	return o.each('{', '}', what, wantObject, func() error {
		o.known = known // read may have consumed another object
		name, err := o.text(what)
		if err != nil {
			return err
		}
		if !o.take(':') {
			return o.unexpected(what, wantObject)
		}
		i := slices.Index(known, string(name))
		switch {
		case i < 0:
			return fmt.Errorf("%s: %w: unknown field %q: want %s", what, input.ErrBadInput, name, strings.Join(known, ", "))
		case seen&(1<<i) != 0:
			return fmt.Errorf("%s: %w: given twice", name, input.ErrBadInput)
		}
		seen |= 1 << i
		return read(o, known[i])
	})
}

// Elements consumes a value that must be an array, and calls read to consume each element.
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

// Bool consumes a value that must be true or false.
func (o *Object) Bool(name string) (bool, error) {
	word := o.word()
	if word != "true" && word != "false" {
		return false, o.unexpected(name, "true or false")
	}
	return word == "true", nil
}

// Int consumes a value that must be a whole number.
func (o *Object) Int(name string) (int64, error) {
	word := o.word()
	n, err := strconv.ParseInt(word, 10, 64)
	if err != nil || !json.Valid([]byte(word)) {
		return 0, o.unexpected(name, "a 64-bit integer")
	}
	return n, nil
}

// word consumes a value that is not a string, array or object.
func (o *Object) word() string {
	rest := o.skipSpace()
	end := max(0, bytes.IndexAny(rest, ",}] \t\r\n"))
	o.rest = rest[end:]
	return string(rest[:end])
}

// Value consumes and returns the value of a field, which must be a string. It decodes the string if
// the name ends in _base64. The result may refer to the data of the object.
func (o *Object) Value(name string) ([]byte, error) {
	text, err := o.text(name)
	if err != nil || !strings.HasSuffix(name, "_base64") {
		return text, err
	}
	value, err := base64.StdEncoding.Strict().DecodeString(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w: not base64: %w", name, input.ErrBadInput, err)
	}
	return value, nil
}

// text consumes a value that must be a string.
func (o *Object) text(name string) ([]byte, error) {
	rest := o.skipSpace()
	if !o.take('"') {
		return nil, o.unexpected(name, "a string")
	}
	end := 1 + unescapedLen(o.rest, 0)
	if end < len(rest) && rest[end] == '"' { // the string has no escape sequence
		o.rest = rest[end+1:]
		return rest[1:end:end], nil
	}
	var text string
	dec := json.NewDecoder(bytes.NewReader(rest))
	if dec.Decode(&text) != nil {
		return nil, o.unexpected(name, "a string")
	}
	encoded := rest[:dec.InputOffset()]
	o.rest = rest[len(encoded):]
	// The decoder returns U+FFFD for half of a surrogate pair, but the string may also contain that
	// character.
	if strings.ContainsRune(text, utf8.RuneError) &&
		!bytes.ContainsRune(encoded, utf8.RuneError) &&
		!bytes.Contains(bytes.ToLower(encoded), []byte(`\ufffd`)) {
		return nil, fmt.Errorf("%s: %w: unpaired surrogate (RFC 8259, 8.2)", name, input.ErrBadInput)
	}
	return []byte(text), nil
}

// Values consumes the value of a field, which must be an array of strings, and calls add with each,
// as Value returns it.
func (o *Object) Values(name string, add func([]byte) error) error {
	return o.each('[', ']', name, "a list of strings", func() error {
		v, err := o.Value(name)
		if err != nil {
			return err
		}
		return add(v)
	})
}

// each calls read for each element between the characters first and last. want describes the whole
// value.
func (o *Object) each(first, last byte, name, want string, read func() error) error {
	if !o.take(first) {
		return o.unexpected(name, want)
	}
	if o.take(last) {
		return nil
	}
	for more := true; more; more = o.take(',') {
		if err := read(); err != nil {
			return err
		}
	}
	if !o.take(last) {
		return o.unexpected(name, want)
	}
	return nil
}

// skipSpace skips white space, and returns the rest of the data.
func (o *Object) skipSpace() []byte {
	if len(o.rest) > 0 && o.rest[0] <= ' ' { // compact JSON skips the call
		o.rest = bytes.TrimLeft(o.rest, " \t\r\n")
	}
	return o.rest
}

// take skips white space and the character c. It reports whether c was the next character.
func (o *Object) take(c byte) bool {
	rest := o.skipSpace()
	if len(rest) == 0 || rest[0] != c {
		return false
	}
	o.rest = rest[1:]
	return true
}

// wantObject describes the whole body. unexpected adds the names of the fields.
const wantObject = "a JSON object with "

// unexpected returns the error for data that is not JSON, or for a value that is not what it must be.
func (o *Object) unexpected(name, want string) error {
	if want == wantObject {
		want += strings.Join(o.known, ", ")
	}
	// Try checks the syntax itself. Rescanning the body for each bad value would take quadratic time.
	if !o.trying {
		if err := json.Unmarshal(o.data, new(json.RawMessage)); err != nil {
			return fmt.Errorf("%s: %w: must be %s: the body is not JSON: %w", name, input.ErrBadInput, want, err)
		}
	}
	return fmt.Errorf("%s: %w: must be %s", name, input.ErrBadInput, want)
}
