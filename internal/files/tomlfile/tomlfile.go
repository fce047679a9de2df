// Package tomlfile reads a TOML config file in bounded time and memory.
package tomlfile

import (
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"

	"github.com/BurntSushi/toml"
)

// The parser stores the full path of every key, so its memory grows with the number of keys times
// their depth or length. A large config file has about 10 KiB and 200 elements.
const (
	maxBytes    = 256 << 10
	maxElements = 1000 // keys, parts of dotted keys, tables and arrays
)

// token matches a comment, a string, or a character that introduces an element. Closing quotes are
// optional, so that an unterminated string is scanned only once.
var token = regexp.MustCompile(`(?s)([=.\[{])|#[^\n]*|` +
	`"""(?:[^\\]|\\.)*?(?:"{3,5}|\\?$)|'''.*?(?:'{3,5}|$)|"(?:[^"\\\n]|\\.)*"?|'[^'\n]*'?`)

// quotedText matches the part of a syntax error that repeats a value, which may be a password.
var quotedText = regexp.MustCompile(`,? but (got|found) ".*" instead`)

// Read parses the file at path, which may be a pipe.
func Read(path string) (map[string]any, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	text, err := io.ReadAll(io.LimitReader(f, maxBytes+1))
	if err != nil {
		return nil, err
	}
	if len(text) > maxBytes {
		return nil, fmt.Errorf("it is larger than %d KiB; check that it is the right file", maxBytes>>10)
	}
	if countElements(text) > maxElements {
		return nil, fmt.Errorf("it has more than %d keys, tables and arrays; check that it is the right file", maxElements)
	}

	var doc map[string]any
	err = toml.Unmarshal(text, &doc)
	if syntax, ok := errors.AsType[toml.ParseError](err); ok {
		syntax.Message = quotedText.ReplaceAllString(syntax.Message, "")
		return nil, syntax
	}
	return doc, err
}

func countElements(text []byte) (n int) {
	for _, match := range token.FindAllSubmatch(text, -1) {
		if match[1] != nil {
			n++
		}
	}
	return n
}
