package backup_test

import (
	"bytes"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/google/go-cmp/cmp"
)

// testTerm is greater than 1 so that the tests notice if a restore resets the term.
const testTerm = 7

func apply(m *kv.Machine, at time.Duration, commands ...kv.Command) []kv.Result {
	return m.Apply(m.Index()+1, testTerm, &kv.Entry{Term: testTerm, Elapsed: uint64(at), Commands: commands}, nil)
}

func put(key string, ttl time.Duration) kv.Command {
	return kv.Command{Op: kv.OpPut, Key: []byte(key), Value: []byte("value of " + key), TTL: uint64(ttl)}
}

// visibleItem returns the item stored under key, with its deadline converted to the remaining TTL.
func visibleItem(m *kv.Machine, key string) kv.Item {
	it, _ := m.Get([]byte(key))
	if it.Deadline != 0 {
		it.Deadline -= m.Now()
	}
	return it
}

// Both backup formats must preserve every field of an item that clients can read.
func TestBinaryAndJSONBackupsPreserveValuesAndMetadata(t *testing.T) {
	t.Parallel()

	original := new(kv.Machine)
	apply(original, time.Hour, put("plain", 0), put("lock", time.Minute), put("lock", time.Minute), put("\xff", kv.MaxTTL))
	apply(original, time.Hour+time.Minute-1500*time.Microsecond, put("plain", 0))
	apply(original, 0, kv.Command{Op: kv.OpPut, Key: []byte("empty")})

	// Make sure that the fixture exercises every field.
	lock := reflect.ValueOf(visibleItem(original, "lock"))
	for i := range lock.NumField() {
		if lock.Field(i).IsZero() {
			t.Fatalf("fixture does not set kv.Item.%s", lock.Type().Field(i).Name)
		}
	}

	var binary, text bytes.Buffer
	if err := backup.Write(t.Context(), &binary, []datadir.Predecessor{{Cluster: "c"}}, original.View()); err != nil {
		t.Fatal(err)
	}
	r, err := backup.Open(bytes.NewReader(binary.Bytes()))
	if err != nil {
		t.Fatal(err)
	}
	if err := r.WriteJSON(&text); err != nil {
		t.Fatal(err)
	}

	for format, file := range map[string]*bytes.Buffer{"binary": &binary, "json": &text} {
		restored, _, err := backup.ReadState(file)
		if err != nil {
			t.Fatalf("%s: %v", format, err)
		}

		// The index and term determine the new cluster's terms and the warning that a fenced node
		// logs.
		if got, want := restored.Index(), original.Index(); got != want {
			t.Errorf("%s: restored index = %d, want %d", format, got, want)
		}
		if got, want := restored.Term(), original.Term(); got != want {
			t.Errorf("%s: restored term = %d, want %d", format, got, want)
		}
		for _, key := range []string{"plain", "lock", "\xff", "empty"} {
			if diff := cmp.Diff(visibleItem(original, key), visibleItem(restored, key)); diff != "" {
				t.Errorf("%s: restored item %q mismatch (-want +got):\n%s", format, key, diff)
			}
		}
		if remaining, _ := restored.NextExpiry(); time.Duration(remaining) != 1500*time.Microsecond {
			t.Errorf("%s: shortest remaining TTL after the restore = %v, want 1.5ms", format, time.Duration(remaining))
		}
	}
}

// Writes after a restore must not reuse an ETag from the backup, even if the clock is behind.
func TestETagsKeepIncreasingAfterRestore(t *testing.T) {
	t.Parallel()
	m, _, err := backup.ReadState(strings.NewReader(`{"key":"a","value":"1","etag":"\"4000000000000000000\""}`))
	if err != nil {
		t.Fatal(err)
	}

	if got := apply(m, 0, put("b", 0))[0].Rev; got <= 4e18 {
		t.Errorf("first revision after the restore = %d, want more than 4e18", got)
	}
}

// The error for an edited backup should tell the user to correct the header, not delete it. Without
// the header's lineage, the restored cluster would not fence the old nodes and balancers would not
// switch to it.
func TestErrorSaysHowToFixWrongKeyCountInBackup(t *testing.T) {
	t.Parallel()
	const edited = `{"dengine_backup":1,"keys":2,"lineage":[{"cluster":"c"}]}` + "\n" + `{"key":"a","value":"1"}`
	const advice = `set "keys" to 1 in that line`

	_, _, err := backup.ReadState(strings.NewReader(edited))
	if err == nil || !strings.Contains(err.Error(), advice) {
		t.Fatalf("ReadState error = %v, want it to contain %q", err, advice)
	}

	corrected := strings.Replace(edited, `"keys":2`, `"keys":1`, 1)
	_, info, err := backup.ReadState(strings.NewReader(corrected))
	if err != nil {
		t.Fatalf("reading the corrected backup: %v", err)
	}
	if len(info.Lineage) != 1 {
		t.Errorf("source clusters listed in the corrected backup = %v, want only cluster c", info.Lineage)
	}
}

func TestNonBackupFileIsNotReportedAsVersionMismatch(t *testing.T) {
	t.Parallel()
	for input, want := range map[string]string{
		`[{"key":"a","flags":0,"value":"MQ=="}]`: "Consul export",
		`[{"key":"a","value":"1"}]`:              "one JSON object per line",
		"dengine backup 2 {}\n":                  "this version",
	} {
		_, _, err := backup.ReadState(strings.NewReader(input))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ReadState(%q) = %v, want an error containing %q", input, err, want)
		}
	}
}

func TestErrorSuggestsGunzipIfBackupIsCompressed(t *testing.T) {
	_, _, err := backup.ReadState(strings.NewReader("\x1f\x8b\x08\x00"))
	if err == nil || !strings.Contains(err.Error(), "gunzip") {
		t.Errorf("ReadState error = %v, want a suggestion to use gunzip", err)
	}
}
