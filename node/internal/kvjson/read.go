// Package kvjson reads and writes the JSON representation of keys and values used in the API and in
// backups. JSON strings must be valid UTF-8, so binary data is base64-encoded in a field whose name
// ends in _base64. Errors wrap validate.ErrBadInput.
package kvjson

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"encoding/json/jsontext"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/dengine/dengine/node/internal/validate"
)

// An Object decodes a JSON object one field at a time. Field names must match exactly and duplicates
// are rejected, so two parsers cannot interpret the same request differently.
type Object struct {
	data   []byte
	input  bytes.Buffer
	dec    jsontext.Decoder
	trying bool // a call to Try is in progress
}

var objectPool = sync.Pool{New: func() any { return new(Object) }}

func (o *Object) reset(data []byte) {
	o.data, o.input = data, *bytes.NewBuffer(data)
	// We check names and strings ourselves, so that Try can skip a value that has a bad one.
	o.dec.Reset(&o.input, jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
}

// EachField parses the JSON object in data and calls read with the name of each field. read must
// consume the field's value with Value or Values. Fields that are not listed in known are rejected.
func EachField(data []byte, known []string, read func(o *Object, name string) error) error {
	if !utf8.Valid(data) {
		return fmt.Errorf("body: %w: not UTF-8; send binary data in a field whose name ends in _base64", validate.ErrBadInput)
	}

	o := objectPool.Get().(*Object)
	defer objectPool.Put(o)
	defer o.reset(nil)
	o.reset(data)

	if err := o.Fields("body", known, read); err != nil {
		return err
	}
	if _, err := o.dec.ReadToken(); err != io.EOF {
		return o.unexpected("body", objectWith(known))
	}
	return nil
}

// Fields is like EachField but consumes a nested object. label identifies the object in errors.
func (o *Object) Fields(label string, known []string, read func(o *Object, name string) error) error {
	if !o.accept('{') {
		return o.unexpected(label, objectWith(known))
	}

	seen := 0 // bitmask of indexes into known
	for o.dec.PeekKind() == '"' {
		name, err := o.text(label)
		if err != nil {
			return err
		}

		i := slices.Index(known, string(name))
		switch {
		case i < 0:
			return fmt.Errorf("%s: %w: unknown field %.100q: want %s", label, validate.ErrBadInput, name, strings.Join(known, ", "))
		case seen&(1<<i) != 0:
			return fmt.Errorf("%s: %w: given twice", name, validate.ErrBadInput)
		}
		seen |= 1 << i
		if err := read(o, known[i]); err != nil {
			return err
		}
	}

	if !o.accept('}') {
		return o.unexpected(label, objectWith(known))
	}
	return nil
}

func objectWith(known []string) string { return "a JSON object with " + strings.Join(known, ", ") }

// Elements consumes an array, calling read to consume each element.
func (o *Object) Elements(name string, read func() error) error { return o.each(name, "a list", read) }

// Values consumes an array of strings, decoding each one like Value and passing it to add.
func (o *Object) Values(name string, add func([]byte) error) error {
	return o.each(name, "a list of strings", func() error {
		v, err := o.Value(name)
		if err != nil {
			return err
		}
		return add(v)
	})
}

// each calls read for each element of an array. want describes the array in errors.
func (o *Object) each(name, want string, read func() error) error {
	if !o.accept('[') {
		return o.unexpected(name, want)
	}
	for !o.accept(']') {
		if err := read(); err != nil {
			return err
		}
	}
	return nil
}

// Try calls read to consume a value. If read fails, Try skips the value and returns the failure as
// readErr, so that parsing can continue. It returns err only if the value is not valid JSON.
func (o *Object) Try(name string, read func() error) (readErr, err error) {
	depth := o.dec.StackDepth()
	_, before := o.dec.StackIndex(depth)

	o.trying = true
	readErr = read()
	o.trying = false

	for {
		if _, started := o.dec.StackIndex(depth); started > before && o.dec.StackDepth() == depth {
			return readErr, nil
		}
		if _, err := o.dec.ReadToken(); err != nil || o.dec.StackDepth() < depth {
			return nil, o.unexpected(name, "valid JSON")
		}
	}
}

// Bool consumes a boolean.
func (o *Object) Bool(name string) (bool, error) {
	isTrue := o.accept('t')
	if !isTrue && !o.accept('f') {
		return false, o.unexpected(name, "true or false")
	}
	return isTrue, nil
}

// Int consumes an integer.
func (o *Object) Int(name string) (int64, error) {
	n, err := strconv.ParseInt(string(o.raw('0')), 10, 64)
	if err != nil {
		return 0, o.unexpected(name, "a 64-bit integer")
	}
	return n, nil
}

// Value consumes a string and returns its contents, decoding them if name ends in _base64. The
// result is not nil, and may alias the input.
func (o *Object) Value(name string) ([]byte, error) {
	text, err := o.text(name)
	if err != nil || !strings.HasSuffix(name, "_base64") {
		return text, err
	}

	value, err := strictBase64.AppendDecode([]byte{}, text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w: not base64: %w", name, validate.ErrBadInput, err)
	}
	return value, nil
}

var strictBase64 = base64.StdEncoding.Strict()

// text consumes a string.
func (o *Object) text(name string) ([]byte, error) {
	quoted := o.raw('"')
	switch last := len(quoted) - 1; {
	case quoted == nil && name == "ttl": // many other APIs take a number of seconds
		return nil, o.unexpected(name, `a string with a unit, such as "30s"`)
	case quoted == nil:
		return nil, o.unexpected(name, "a string")
	case bytes.IndexByte(quoted, '\\') < 0:
		return quoted[1:last:last], nil
	}

	text, err := jsontext.AppendUnquote(nil, quoted)
	if err != nil { // everything else has been checked
		return nil, fmt.Errorf("%s: %w: unpaired surrogate (RFC 8259, 8.2)", name, validate.ErrBadInput)
	}
	return text, nil
}

// raw consumes the next value if it is valid and of the given kind, and returns it as a slice of the
// input. Otherwise, it returns nil.
func (o *Object) raw(kind jsontext.Kind) []byte {
	if o.dec.PeekKind() != kind {
		return nil
	}
	value, err := o.dec.ReadValue()
	if err != nil {
		return nil
	}
	end := int(o.dec.InputOffset())
	return o.data[end-len(value) : end]
}

// accept consumes the next token if it is valid and of the given kind, and reports whether it did.
func (o *Object) accept(kind jsontext.Kind) bool {
	if o.dec.PeekKind() != kind {
		return false
	}
	_, err := o.dec.ReadToken()
	return err == nil
}

// unexpected returns the error for invalid JSON or a value of the wrong type.
func (o *Object) unexpected(name, want string) error {
	// Try checks the syntax itself. Rescanning the body for each bad value would take quadratic time.
	if !o.trying {
		if err := json.Unmarshal(o.data, new(json.RawMessage)); err != nil {
			return fmt.Errorf("%s: %w: must be %s: the body is not JSON: %w", name, validate.ErrBadInput, want, err)
		}
	}
	return fmt.Errorf("%s: %w: must be %s", name, validate.ErrBadInput, want)
}
