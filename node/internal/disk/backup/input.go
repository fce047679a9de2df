package backup

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
)

// A contentError describes input that is complete but that we cannot accept. It matches ErrInvalid
// without repeating its text, which would send the user looking for a truncated file.
type contentError struct{ error }

func (e contentError) Unwrap() []error { return []error{e.error, ErrInvalid} }

const utf8BOM = "\xef\xbb\xbf"

// arrayStart matches the start of a JSON array, but not a stray log message such as "[info] ...".
var arrayStart = regexp.MustCompile(`^\[\s*[{"\]]`)

// detectJSON reports whether br contains JSON objects, and skips a byte order mark before them. It
// returns an error for the kinds of JSON that the user has to convert first.
func detectJSON(br *bufio.Reader) (bool, error) {
	start, err := br.Peek(512)
	if err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}
	text, hasBOM := bytes.CutPrefix(start, []byte(utf8BOM))
	text = bytes.TrimLeft(text, " \t\r\n")
	skipBOM := func() {
		if hasBOM {
			_, _ = br.Discard(len(utf8BOM)) // can't fail, since it is buffered
		}
	}

	switch {
	case bytes.HasPrefix(text, []byte("\xff\xfe")), bytes.HasPrefix(text, []byte("\xfe\xff")):
		return false, contentError{errors.New("it is UTF-16 text; convert it with: iconv -f UTF-16 -t UTF-8")}
	case bytes.HasPrefix(text, []byte("{\x00")):
		return false, contentError{errors.New("it is UTF-16 text; convert it with: iconv -f UTF-16LE -t UTF-8")}
	case arrayStart.Match(text):
		skipBOM()
		return false, arrayError(br)
	case !bytes.HasPrefix(text, []byte("{")):
		return false, nil
	}

	skipBOM()
	return true, nil
}

// IncompleteLine ends a list of keys that failed partway, so that it cannot be mistaken for the whole.
const IncompleteLine = `{"error":"incomplete","message":"the list failed before its end"}` + "\n"

// objectError explains why object n of a JSON backup is not an item, given the error from parsing it.
func objectError(n int, object []byte, err error) error {
	var marker struct{ Error string }
	if json.Unmarshal(object, &marker) == nil && marker.Error == "incomplete" {
		return contentError{fmt.Errorf("object %d says that kv list failed there, so keys are missing; list them again", n)}
	}
	return cmp.Or[error](foreignError(object, ""), contentError{fmt.Errorf("object %d: %w", n, err)})
}
