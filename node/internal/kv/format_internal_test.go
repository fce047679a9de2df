package kv

import (
	"bytes"
	"errors"
	"testing"
)

// Each operation states the format that introduced it.
func TestOperationsStateTheirFormat(t *testing.T) {
	t.Parallel()
	for op := range opEnd {
		if f := op.Introduced(); f < formatFirst || f > FormatNewest {
			t.Errorf("operation %d states format %d, want %d to %d", op, f, formatFirst, FormatNewest)
		}
	}
}

// Data of a newer version is recognised. The error does not say that the data is damaged.
func TestNewerVersionsAreRecognised(t *testing.T) {
	t.Parallel()
	raise := AppendCommand(AppendEntry(nil, 1, 0, 1), &Command{Op: OpFormat, Format: FormatNewest + 1})
	unknown := append(AppendEntry(nil, 1, 0, 1), byte(opEnd), 1, 2, 3)
	for _, data := range [][]byte{raise, unknown} {
		if err := DecodeEntry(data, new(Entry)); !errors.Is(err, ErrNewerVersion) {
			t.Errorf("%x: error = %v, want ErrNewerVersion", data, err)
		}
	}
	var b bytes.Buffer
	if _, err := new(Machine).View().WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	b.Bytes()[len(snapshotMagic)] = FormatNewest + 1
	if _, err := ReadSnapshot(&b); !errors.Is(err, ErrNewerVersion) {
		t.Errorf("ReadSnapshot of a newer format: got %v, want ErrNewerVersion", err)
	}
}
