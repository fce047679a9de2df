package backup_test

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
)

// If all overdue keys got the same TTL, there could be too many to expire together.
func TestJSONBackupKeepsOverdueGroupsApart(t *testing.T) {
	t.Parallel()
	original := new(kv.Machine)
	for i := range 2000 {
		apply(original, 0, put(fmt.Sprint(i), time.Second))
	}
	apply(original, 1, put("a/record", time.Second), put("a/index", time.Second))
	apply(original, 2, put("b/record", time.Second))
	apply(original, time.Minute)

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
	restored, _, err := backup.ReadState(&text)
	if err != nil {
		t.Fatal(err)
	}

	deadline := visibleItem(restored, "a/record").Deadline
	if got := visibleItem(restored, "a/index").Deadline; got != deadline {
		t.Errorf("deadline of a key in the same group = %d, want %d", got, deadline)
	}
	if got := visibleItem(restored, "b/record").Deadline; got == deadline {
		t.Errorf("a key in another group has the same deadline, %d", got)
	}
}
