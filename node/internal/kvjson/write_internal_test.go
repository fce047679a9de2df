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
	if err := json.Unmarshal(got, &back); err != nil || back != string(s) {
		t.Fatalf("AppendString(%q): got %s, which decodes to %q, %v, want the input", s, got, back, err)
	}
	if must := bytes.IndexFunc(s, func(r rune) bool { return r < ' ' || r == '"' || r == '\\' }) >= 0; !must && len(got) != len(s)+2 {
		t.Fatalf("AppendString(%q): got %s, want the input in quotes without escapes", s, got)
	}
}
