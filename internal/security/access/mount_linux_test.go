package access

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

// bindMount mounts source on target until the end of the test.
func bindMount(t *testing.T, source, target string) {
	t.Helper()
	if err := unix.Mount(source, target, "", unix.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = harness.ForceUnmount(target) })
}

func TestTokensFileMountedOnItsOwnIsRefused(t *testing.T) {
	t.Parallel()
	root := filepath.Join(t.TempDir(), "a disk")
	harness.NewSmallDisks(t).Mount(root, 256) // skips the test unless it may mount
	at := func(name string) string { return filepath.Join(root, name) }

	err := errors.Join(os.Mkdir(at("host"), 0o700), os.Mkdir(at("directory"), 0o700), os.Symlink("file", at("link")),
		os.WriteFile(at("host/tokens"), []byte("- - read:\n"), 0o600), os.WriteFile(at("file"), nil, 0o600))
	if err != nil {
		t.Fatal(err)
	}
	bindMount(t, at("host"), at("directory"))
	bindMount(t, at("host/tokens"), at("file"))

	for name, wantRefused := range map[string]bool{"file": true, "link": true, "directory/tokens": false, "host/tokens": false} {
		_, err := OpenSecurity(Settings{Tokens: at(name)}, time.Now, zap.NewNop())
		if refused := err != nil && strings.Contains(err.Error(), "mount its directory"); refused != wantRefused {
			t.Errorf("%s: error = %v, want a refusal: %t", name, err, wantRefused)
		}
		if got := isInMountTable(at(name)); got != wantRefused {
			t.Errorf("isInMountTable(%s) = %t, want %t", name, got, wantRefused)
		}
		if _, err := OpenSecurity(Settings{Tokens: at(name), StaticTokens: true}, time.Now, zap.NewNop()); err != nil {
			t.Errorf("%s with static tokens: %v", name, err)
		}
	}
}

func TestTokensAreRevokedWhileTheirMountedDirectoryIsMoved(t *testing.T) {
	t.Parallel()
	var stat unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, "/", 0, unix.STATX_MNT_ID, &stat) != nil || stat.Mask&unix.STATX_MNT_ID == 0 {
		harness.Skip(t, errors.New("this kernel reports no mount IDs; the test needs Linux 5.8"))
	}

	root := filepath.Join(t.TempDir(), "a disk")
	harness.NewSmallDisks(t).Mount(root, 256)
	at := func(name string) string { return filepath.Join(root, name) }
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	create := func(dir string) {
		t.Helper()
		must(os.MkdirAll(at(dir), 0o700), os.WriteFile(at(dir+"/tokens"), []byte("- - read:\n"), 0o600))
	}
	move := func(from, to string) { t.Helper(); must(os.Rename(at(from), at(to))) }

	create("app/etc")
	must(os.Mkdir(at("inside"), 0o700))
	bindMount(t, at("app/etc"), at("inside"))
	tokens, err := Open(at("inside/tokens"), time.Now, zap.NewNop())
	must(err)

	expect := func(event string, wantGranted bool) {
		t.Helper()
		for range confirmations + 1 {
			err = tokens.poll()
		}
		if granted := tokens.AllowsAnonymous(Read, []byte("key")); granted != wantGranted {
			t.Errorf("%s: the file grants access = %t, want %t", event, granted, wantGranted)
		}
		if explained := err != nil && strings.Contains(err.Error(), "was moved from /app/etc"); explained == wantGranted {
			t.Errorf("%s: error = %v", event, err)
		}
	}

	create("new")
	move("new/tokens", "app/etc/tokens")
	expect("the file is replaced", true)

	move("app/etc", "app/old")
	create("app/etc")
	expect("its directory is replaced", false)

	move("app/etc", "next")
	move("app/old", "app/etc")
	expect("its directory is moved back", true)

	move("app", "old")
	expect("a parent is moved", false)

	bindMount(t, at("next"), at("inside"))
	expect("the replacement is mounted", true)

	must(unix.Unmount(at("inside"), 0))
	expect("the old mount shows again", false)

	must(unix.Unmount(at("inside"), 0))
	bindMount(t, at("next"), at("inside"))
	expect("the replacement takes its place", true)
}

func TestMountSourceIsRelativeToItsSubvolume(t *testing.T) {
	t.Parallel()
	const table = `1 0 0:30 /@old / rw shared:1 - btrfs /dev/sda rw,subvolid=256,subvol=/@old
12 1 0:30 /@old/etc/dengine /conf rw - btrfs /dev/sda rw,subvolid=256,subvol=/@old
13 1 0:30 /srv /top rw - btrfs /dev/sda rw,subvolid=5,subvol=/
14 1 8:17 /my\040app /my\040conf rw - ext4 /dev/sdb1 rw
`
	for id, want := range map[uint64][2]string{
		1: {"/", "/"}, 12: {"/etc/dengine", "/conf"}, 13: {"/srv", "/top"}, 14: {"/my app", "/my conf"}, 2: {},
	} {
		if source, point := findMount(table, id); [2]string{source, point} != want {
			t.Errorf("findMount(%d) = %q, %q, want %q", id, source, point, want)
		}
	}
}
