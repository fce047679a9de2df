package kvjson

import (
	"bytes"
	"encoding/json"
	"testing"
)

// Characters are escaped only when JSON requires it, wherever they appear in the string.
func TestJSONStringsEscapeWhatTheyMust(t *testing.T) {
	t.Parallel()
	for _, around := range []string{"~", "é", " ", "\x7f"} {
		for before := range 20 {
			for c := range 0x80 {
				s := append(bytes.Repeat([]byte(around), before), byte(c))
				checkJSONString(t, append(s, around+around+around+around+around...))
				checkJSONString(t, append(s, byte(c)))
				checkJSONString(t, s)
			}
		}
	}
}

func checkJSONString(t *testing.T, s []byte) {
	t.Helper()
	var back string
	got := appendEnd([]byte(`"`), s)
	if err := json.Unmarshal(got, &back); err != nil {
		t.Fatalf("%q was encoded as invalid JSON %s: %v", s, got, err)
	}
	if back != string(s) {
		t.Fatalf("%q was encoded as %s, which decodes to %q", s, got, back)
	}

	needsEscaping := bytes.ContainsFunc(s, func(r rune) bool { return r < ' ' || r == '"' || r == '\\' })
	if !needsEscaping && len(got) != len(s)+2 {
		t.Fatalf("%q was encoded as %s, want no escape sequences", s, got)
	}
}
