package kvjson

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"unicode/utf8"
)

func FuzzUnescapeAgreesWithStandardLibrary(f *testing.F) {
	for _, s := range []string{
		`"`, `é\"\\\/\b\f\n\r\t",1`, `\u0000\u00E9\ufffd\ud83d\ude00"`, `\\"x"`,
		``, `a`, `\`, `\"`, `\a"`, `\u12"`, `\u12g4"`, "\n\"", `\ud83d"`, `\ude00\ud83d"`, `\ud83d\n"`,
	} {
		f.Add(s)
	}

	f.Fuzz(func(t *testing.T, s string) {
		if !utf8.ValidString(s) {
			return // EachField rejects these
		}
		var want string
		dec := json.NewDecoder(strings.NewReader(`"` + s))
		wantErr := dec.Decode(&want)

		got, size, err := unescape([]byte(s))
		switch {
		case errors.Is(err, errSurrogate) && strings.ContainsRune(want, utf8.RuneError):
		case (err == nil) != (wantErr == nil):
			t.Errorf("unescape(%q): error = %v, want %v", s, err, wantErr)
		case err != nil:
		case string(got) != want:
			t.Errorf("unescape(%q) = %q, want %q", s, got, want)
		case int64(size) != dec.InputOffset()-1:
			t.Errorf("unescape(%q): size = %d, want %d", s, size, dec.InputOffset()-1)
		}
	})
}

// A replacement character elsewhere in the string must not hide the surrogate.
func TestUnpairedSurrogateIsRejected(t *testing.T) {
	t.Parallel()
	if text, _, err := unescape([]byte(`\ufffd\ud800"`)); !errors.Is(err, errSurrogate) {
		t.Errorf("unescape = %q, %v, want errSurrogate", text, err)
	}
}
