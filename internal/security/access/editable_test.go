package access_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/access"
	"go.uber.org/zap"
)

func TestTokensFileThatMissesEditsMustBeStatic(t *testing.T) {
	root := t.TempDir()
	at := func(name string) string { return filepath.Join(root, name) }
	for _, dir := range []string{"credentials", "credentials-old", "..2027_01_09"} {
		if err := os.Mkdir(at(dir), 0o700); err != nil {
			t.Fatal(err)
		}
		writeTokens(t, at(dir+"/tokens"), twoTokens)
	}
	t.Setenv("CREDENTIALS_DIRECTORY", at("credentials"))

	file, err := os.Open(at("credentials-old/tokens"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	descriptor := fmt.Sprintf("/dev/fd/%d", file.Fd())

	err = errors.Join(
		os.Symlink("..2027_01_09", at("..data")), os.Symlink("..data/tokens", at("kubernetes")),
		os.Symlink("credentials/tokens", at("to credential")), os.Symlink("credentials", at("to credentials")),
		os.Symlink(descriptor, at("to descriptor")),
	)
	if err != nil {
		t.Fatal(err)
	}

	for path, cause := range map[string]string{
		at("credentials-old/tokens"): "",
		at("kubernetes"):             "",
		at("credentials/tokens"):     "is a systemd credential",
		at("to credential"):          "is a systemd credential",
		at("to credentials/tokens"):  "is a systemd credential",
		descriptor:                   "is a file descriptor",
		at("to descriptor"):          "is a file descriptor",
	} {
		_, err := access.OpenSecurity(access.Settings{Tokens: path}, time.Now, zap.NewNop())
		if cause == "" && err != nil {
			t.Errorf("%s: %v", path, err)
		}
		if !strings.Contains(fmt.Sprint(err), cause) {
			t.Errorf("%s: error = %v, want it to contain %q", path, err, cause)
		}

		if _, err := access.OpenSecurity(access.Settings{Tokens: path, StaticTokens: true}, time.Now, zap.NewNop()); err != nil {
			t.Errorf("%s with static tokens: %v", path, err)
		}
	}
}

// Opening the FIFO would block, because it has no writer.
func TestFIFOIsRefusedWithoutOpeningIt(t *testing.T) {
	t.Parallel()
	fifo := filepath.Join(t.TempDir(), "tokens")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}

	_, err := access.OpenSecurity(access.Settings{Tokens: fifo}, time.Now, zap.NewNop())
	if want := "set static-tokens"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("error = %v, want it to contain %q", err, want)
	}
}
