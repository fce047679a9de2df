package disk_test

import (
	"os"
	"testing"

	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/powerdisk"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

func TestSizeIgnoresPreferredTransferSize(t *testing.T) {
	t.Parallel()
	powerdisk.SkipWithoutFUSE(t)
	d := powerdisk.New(t)
	const wantFree = 5 << 20
	d.SetFree(wantFree)

	size, free, _ := disk.Size(d.Path())
	if size != powerdisk.Size {
		t.Errorf("size = %d, want %d", size, powerdisk.Size)
	}
	if free != wantFree {
		t.Errorf("free = %d, want %d", free, wantFree)
	}
}
