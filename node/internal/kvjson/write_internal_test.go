package kvjson

import (
	"bytes"
	"encoding/json"
	"testing"
)

// Characters are escaped only when JSON requires it, wherever they appear in the string.
func TestStringsAreEscapedOnlyWhenRequired(t *testing.T) {
	t.Parallel()
	for _, padding := range []string{"~", "é", " ", "\x7f"} {
		for offset := range 20 {
			for c := range 0x80 {
				s := append(bytes.Repeat([]byte(padding), offset), byte(c))
				checkJSONString(t, append(s, padding+padding+padding+padding+padding...))
				checkJSONString(t, append(s, byte(c)))
				checkJSONString(t, s)
			}
		}
	}
}

func checkJSONString(t *testing.T, s []byte) {
	t.Helper()
	var decoded string
	got := appendStringTail([]byte(`"`), s)
	if err := json.Unmarshal(got, &decoded); err != nil {
		t.Fatalf("%q was encoded as invalid JSON %s: %v", s, got, err)
	}
	if decoded != string(s) {
		t.Fatalf("%q was encoded as %s, which decodes to %q", s, got, decoded)
	}

	needsEscaping := bytes.ContainsFunc(s, func(r rune) bool { return r < ' ' || r == '"' || r == '\\' })
	if !needsEscaping && len(got) != len(s)+2 {
		t.Fatalf("%q was encoded as %s, want no escape sequences", s, got)
	}
}
