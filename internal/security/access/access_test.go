package access_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/access"
	"go.uber.org/zap"
)

var start = time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC)

// openTokens creates and opens a tokens file containing text, with each SECRET(x) replaced by the
// hash of x.
func open(t *testing.T, text string, now func() time.Time) (tokens *access.Tokens, file string, err error) {
	t.Helper()
	file = filepath.Join(t.TempDir(), "tokens")
	write(t, file, text)
	tokens, err = access.Open(file, now, zap.NewNop())
	return tokens, file, err
}

func write(t *testing.T, file, text string) {
	t.Helper()
	for before, rest, ok := strings.Cut(text, "SECRET("); ok; before, rest, ok = strings.Cut(text, "SECRET(") {
		secret, after, _ := strings.Cut(rest, ")")
		text = fmt.Sprintf("%ssha256:%x%s", before, sha256.Sum256([]byte(secret)), after)
	}
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

const example = `# name  sha256 of the secret  permissions  until
shop  SECRET(s1)  read:shop/ write:shop/  2027-12-31
shop  SECRET(s2)  read:shop/ write:shop/

ops   SECRET(o)   read: write: admin
lb    SECRET(l)   session
-     -           read:public/            2028-12-31
`

func TestRights(t *testing.T) {
	t.Parallel()
	now := start
	tokens, _, err := open(t, example, func() time.Time { return now })
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		header string
		right  access.Right
		key    string
		want   string // token name on success, or a prefix of the error
	}{
		{"Bearer s1", access.Read, "shop/a", "shop"},
		{"bearer  s2 ", access.Write, "shop/", "shop"},
		// This also covers listing the keys with the prefix "shop".
		{"Bearer s1", access.Read, "shop", `forbidden: token shop lacks the permission read for "shop"`},
		{"Bearer s1", access.Read, "stock/a", `forbidden: token shop lacks the permission read for "stock/a"`},
		{"Bearer s1", access.Write, "", `forbidden: token shop lacks the permission write for ""`},
		{"Bearer s1", access.Admin, "", "forbidden: token shop lacks the permission admin"},
		{"Bearer o", access.Write, "any", "ops"},
		{"Bearer o", access.Admin, "", "ops"},
		{"Bearer o", access.Session, "", "forbidden: token ops lacks the permission session"},
		{"Bearer l", access.Session, "", "lb"},
		{"Bearer l", access.Read, "a", "forbidden: token lb lacks the permission read"},
		{"", access.Read, "public/a", "-"},
		{"Basic czE6", access.Read, "public/a", "-"},
		{"", access.Write, "public/a", "unauthorized: the request has no token"},
		{"Bearer wrong", access.Read, "public/a", "unauthorized: unknown token"},
		{"Bearer ", access.Read, "public/a", "-"},
		{"Bearer sha256:", access.Read, "a", "unauthorized: unknown token"},
	} {
		got := ""
		token, err := tokens.Find([]byte(c.header))
		if err == nil {
			err = token.Check(c.right, []byte(c.key))
		}
		if err != nil {
			got = codeOf(err) + ": " + err.Error()
		} else {
			got = token.Name
		}
		if !strings.HasPrefix(got, c.want) || err == nil && got != c.want {
			t.Errorf("%q %s %q: %s, want %s", c.header, c.right, c.key, got, c.want)
		}
	}

	now = time.Date(2027, 12, 31, 23, 59, 59, 0, time.UTC)
	if _, err := tokens.Find([]byte("Bearer s1")); err != nil {
		t.Errorf("Find on the token's last day = %v, want nil", err)
	}

	now = now.Add(time.Second)
	if _, err := tokens.Find([]byte("Bearer s1")); codeOf(err) != "unauthorized" || !strings.Contains(err.Error(), "shop was only valid until 2027-12-31") {
		t.Errorf("after its last day: got %v, want unauthorized, with the last day", err)
	}

	now = time.Date(2029, 1, 1, 0, 0, 0, 0, time.UTC)
	if _, err := tokens.Find(nil); codeOf(err) != "unauthorized" {
		t.Errorf("expired anonymous token: error = %v, want unauthorized", err)
	}
	if token, err := tokens.Find([]byte("Bearer s2")); err != nil || token.Name != "shop" {
		t.Errorf("the new token of the same name: got %v, want token shop", err)
	}
}

func TestNoFile(t *testing.T) {
	t.Parallel()
	token, err := (*access.Tokens)(nil).Find([]byte("Bearer x"))
	if err != nil {
		t.Fatal(err)
	}

	for _, right := range []access.Right{access.Read, access.Write, access.Admin, access.Session} {
		if !token.Allows(right, []byte("a")) {
			t.Errorf("Allows(%s) = false, want true", right)
		}
	}
}

// Errors must give the line number and a fix without revealing any secrets.
func TestInvalidFiles(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"":                                   "the file contains no tokens",
		"# nothing\n":                        "the file contains no tokens",
		"\n\nshop\n":                         "line 3: shop has no hash: want sha256: and 64 hexadecimal digits",
		"shop sha256:12 read:":               "line 1: shop has no hash",
		"shop SECRET(a)0 read:":              "line 1: shop has no hash",
		"shop hunter2 read:":                 "line 1: shop has no hash",
		"shop SECRET() read:":                "line 1: shop has no hash", // as if a script had hashed an unset variable
		"shop - read:":                       "line 1: shop has no hash",
		"- SECRET(a) read:":                  `line 1: the name "-" is reserved for requests without a token`,
		"- - read:\n- - write:":              "line 2 has the same hash as line 1",
		"a SECRET(a) read:\nb SECRET(a)":     "line 2 has the same hash as line 1",
		"a/b SECRET(a) read:":                `line 1: name "a/b": want 1 to 64`,
		"a SECRET(a) read":                   `line 1: a has an invalid permission "read": want read:PREFIX, write:PREFIX, route:/PATH, admin or session`,
		"a SECRET(a) admin:x":                `line 1: a has an invalid permission "admin:x"`,
		"a SECRET(a) 2027-01-01 read:":       `line 1: a has an invalid permission "2027-01-01": want`,
		"a SECRET(a) read: 2027-02-30":       `line 1: a has an invalid permission "2027-02-30": want`,
		"a dng_hunter2 read:":                "line 1: the line contains a secret",
		"a SECRET(dng_hunter2) dng_hunter2 ": "line 1: the line contains a secret",
	} {
		_, _, err := open(t, text, time.Now)
		if err == nil || !strings.Contains(err.Error(), "tokens: "+want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

func TestReload(t *testing.T) {
	t.Parallel()
	tokens, file, err := open(t, "a SECRET(a) read:", time.Now)
	if err != nil {
		t.Fatal(err)
	}
	hash := tokens.Hash()

	write(t, file, "b SECRET(b) raed:")
	for range 2 {
		if err := tokens.Reload(); err == nil || tokens.Hash() != hash {
			t.Errorf("a file with an error is used: %v", err)
		}
	}
	if _, err := tokens.Find([]byte("Bearer a")); err != nil {
		t.Errorf("old token was rejected after a failed reload: %v", err)
	}

	write(t, file, "b SECRET(b) read:")
	if err := tokens.Reload(); err != nil || tokens.Hash() == hash {
		t.Errorf("a new file is not used: %v", err)
	}
	if _, err := tokens.Find([]byte("Bearer a")); err == nil {
		t.Error("a removed token is still valid")
	}
}

func TestNew(t *testing.T) {
	t.Parallel()
	line, secret, err := access.New("shop", "read:shop/", "2099-12-31")
	if err != nil || len(secret) != 47 || !strings.HasPrefix(secret, "dng_") || strings.Contains(line, secret) {
		t.Fatalf("New: got line %q, secret %q, %v, want a secret of 47 bytes that starts with dng_ and is not in the line", line, secret, err)
	}

	tokens, _, err := open(t, line, time.Now)
	if err != nil {
		t.Fatal(err)
	}
	if token, err := tokens.Find([]byte("Bearer " + secret)); err != nil || !token.Allows(access.Read, []byte("shop/a")) {
		t.Errorf("Find with the new secret: got %+v, %v, want a token that may read shop/a", token, err)
	}

	for _, bad := range [][]string{{"shop", "raed:"}, {"a b"}, {""}, {"-", "read:"}, {"shop", "read:a b"}, {"shop", "read:a\nops"}, {"#shop"}} {
		if line, _, err := access.New(bad[0], bad[1:]...); err == nil {
			t.Errorf("New(%q) = %q, want an error", bad, line)
		}
	}
}

func TestFindAllocatesNothing(t *testing.T) {
	tokens, _, err := open(t, example, time.Now)
	if err != nil {
		t.Fatal(err)
	}

	header, key := []byte("Bearer s1"), []byte("shop/a")
	if n := testing.AllocsPerRun(1000, func() {
		if token, err := tokens.Find(header); err != nil || !token.Allows(access.Read, key) {
			t.Fatalf("Find: got error %v, want a token that may read the key", err)
		}
	}); n != 0 {
		t.Errorf("%v allocations for each request, want 0", n)
	}
}

func BenchmarkFind(b *testing.B) {
	line, secret, err := access.New("shop", "read:shop/", "2099-12-31")
	if err != nil {
		b.Fatal(err)
	}
	file := filepath.Join(b.TempDir(), "tokens")
	if err := os.WriteFile(file, []byte(line), 0o600); err != nil {
		b.Fatal(err)
	}
	tokens, err := access.Open(file, time.Now, zap.NewNop())
	if err != nil {
		b.Fatal(err)
	}

	header := []byte("Bearer " + secret)
	for b.Loop() {
		if _, err := tokens.Find(header); err != nil {
			b.Fatal(err)
		}
	}
}

// errorCode returns err's API error code, or "" if it has none.
func codeOf(err error) string {
	if p := (*protocol.Problem)(nil); errors.As(err, &p) {
		return p.Code
	}
	return ""
}
