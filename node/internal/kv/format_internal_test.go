package kv

import (
	"bytes"
	"errors"
	"strings"
	"testing"
)

func TestEveryCommandRequiresAKnownFormatVersion(t *testing.T) {
	t.Parallel()
	for op := range opEnd {
		if f := op.Introduced(); f < formatFirst || f > FormatNewest {
			t.Errorf("command type %d requires format version %d, want a version from %d to %d", op, f, formatFirst, FormatNewest)
		}
	}
}

func TestSnapshotInUnknownFormatIsRejected(t *testing.T) {
	t.Parallel()
	snapshot := append([]byte(snapshotMagic), formatFirst-1)
	_, err := ReadSnapshot(bytes.NewReader(snapshot))
	if err == nil || !strings.Contains(err.Error(), "format 6 is unknown") {
		t.Errorf("reading the snapshot: error = %v, want one that names the format", err)
	}
}

// Data written by a newer version must be reported as such, rather than as corrupt.
func TestDataInNewerFormatFailsWithVersionError(t *testing.T) {
	t.Parallel()
	raise := AppendCommand(AppendEntry(nil, 1, 0, 0, 1), &Command{Op: OpFormat, Format: FormatNewest + 1})
	unknown := append(AppendEntry(nil, 1, 0, 0, 1), byte(opEnd), 1, 2, 3)
	for _, data := range [][]byte{raise, unknown} {
		if err := DecodeEntry(data, new(Entry)); !errors.Is(err, ErrNewerVersion) {
			t.Errorf("DecodeEntry(%x): error = %v, want ErrNewerVersion", data, err)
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
