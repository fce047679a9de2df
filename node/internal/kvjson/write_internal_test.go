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

var sampleValues = map[string][]byte{
	"plain": bytes.Repeat([]byte("plain text"), 100_000),
	"lines": bytes.Repeat(append(bytes.Repeat([]byte("é"), 49), ".\n"...), 10_000),
	"JSON":  bytes.Repeat([]byte(`{"id":12,"name":"alice"},`), 40_000),
	"zeros": make([]byte, 1_000_000),
}

func TestLongValuesAreEncodedAndMeasured(t *testing.T) {
	t.Parallel()
	for name, value := range sampleValues {
		checkJSONString(t, value)
		if got, want := FieldLen("value", value), len(AppendField(nil, "value", value)); got != want {
			t.Errorf("%s: FieldLen = %d, want %d", name, got, want)
		}
	}
}

func BenchmarkField(b *testing.B) {
	for name, value := range sampleValues {
		object := append(AppendField([]byte("{"), "value", value), '}')
		b.Run("write "+name, func(b *testing.B) {
			for b.Loop() {
				AppendField(make([]byte, 0, FieldLen("value", value)), "value", value)
			}
		})
		b.Run("read "+name, func(b *testing.B) {
			for b.Loop() {
				err := EachField(object, []string{"value"}, func(o *Object, name string) error {
					_, err := o.Value(name)
					return err
				})
				if err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
