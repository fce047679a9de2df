package clustertest

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/files/durable"
	"github.com/dengine/dengine/internal/security/access"
)

// TokensFile creates a tokens file from lines such as "shop read:shop/". It returns the file's path
// and the generated secret for each line.
func TokensFile(t *testing.T, lines ...string) (file string, secrets []string) {
	t.Helper()
	file, secrets = filepath.Join(t.TempDir(), "tokens"), make([]string, len(lines))
	text := ""
	for i, l := range lines {
		fields := strings.Fields(l)
		line, secret := l, ""
		if fields[0] != access.Anonymous {
			var err error
			if line, secret, err = access.New(fields[0], fields[1:]...); err != nil {
				t.Fatal(err)
			}
		}
		text, secrets[i] = text+line+"\n", secret
	}

	if err := durable.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file, secrets
}
