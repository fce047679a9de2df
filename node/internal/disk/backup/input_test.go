package backup_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/disk/backup"
)

func TestJSONIsReadAsEditorsSaveIt(t *testing.T) {
	t.Parallel()
	const line = `{"key":"a","value":"1"}`
	for _, input := range []string{"\ufeff" + line, "\r\n  " + line + "\r\n\r\n", "\ufeff\n" + line} {
		m, _, err := backup.ReadState(strings.NewReader(input))
		if err != nil {
			t.Errorf("ReadState(%q): %v", input, err)
			continue
		}
		if item, _ := m.Get([]byte("a")); string(item.Value) != "1" {
			t.Errorf("ReadState(%q): a = %q, want 1", input, item.Value)
		}
	}
}

func TestErrorNamesTheCauseIfInputIsComplete(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ input, want string }{
		{`[{"key":"a","value":"1"}]`, "JSON array"},
		{"\ufeff\n[\n]", "JSON array"},
		{"\xff\xfe{\x00}\x00", "UTF-16"},
		{"{\x00}\x00", "UTF-16"},
		{"{\"key\":\"a\",\"value\":\"caf\xe9\"}", "not UTF-8"},
		{`{"key":"a","value":""} {"key":"` + strings.Repeat("k", 5000) + `","value":""}`, "object 2: key: too large: 5000 bytes"},
		{`{"key":"a","value":""} {"key":"a","value":""}`, "duplicate key"},
		{`{"key":"a","value":""}` + backup.IncompleteLine, "object 2 says that kv list failed"},
		{`{"key":"a","value":"",}`, "object 1 is not valid JSON"},
	} {
		_, _, err := backup.ReadState(strings.NewReader(tc.input))
		if !errors.Is(err, backup.ErrInvalid) {
			t.Fatalf("ReadState(%.40q) = %v, want ErrInvalid", tc.input, err)
		}
		if !strings.Contains(err.Error(), tc.want) {
			t.Errorf("ReadState(%.40q) = %v, want an error containing %q", tc.input, err, tc.want)
		}
		if strings.Contains(err.Error(), backup.ErrInvalid.Error()) {
			t.Errorf("ReadState(%.40q) = %v, but the input is complete", tc.input, err)
		}
	}
}
