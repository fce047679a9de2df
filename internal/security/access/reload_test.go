package access_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/internal/security/access"
	"go.uber.org/zap"
)

// revocationTime is how soon the docs say that a change takes effect.
const revocationTime = 10 * time.Second

const twoTokens = "kept SECRET(kept) read:shop/\nrevoked SECRET(revoked) read:shop/\n"

// watchTokens loads the tokens file and keeps reloading it, as a node does.
func watchTokens(t *testing.T, settings access.Settings) *access.Tokens {
	t.Helper()
	s, err := access.OpenSecurity(settings, time.Now, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	go s.Watch(ctx)
	return s.Tokens
}

func watchNewFile(t *testing.T, text string) (tokens *access.Tokens, file string) {
	t.Helper()
	file = filepath.Join(t.TempDir(), "tokens")
	writeTokens(t, file, text)
	return watchTokens(t, access.Settings{Tokens: file}), file
}

// advance moves virtual time forward and waits for any reload that is then due.
func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func canRead(tokens *access.Tokens, secret, key string) bool {
	_, err := authorize(tokens, "Bearer "+secret, access.Read, key)
	return err == nil
}

func TestTokenIsRevokedWhateverElseIsWrongWithTheFile(t *testing.T) {
	const kept = "kept SECRET(kept) read:shop/\n"
	for name, tt := range map[string]struct {
		text     string
		wantKept bool
	}{
		"line deleted":               {kept, true},
		"no final newline":           {strings.TrimSpace(kept), true},
		"typo in another line":       {"- - raed:\n" + kept, true},
		"typo in its own line":       {kept + "revoked SECRET(revoked) read:shop/ 1999-13-01\n", true},
		"wrong comment sign":         {kept + "// revoked SECRET(revoked) read:shop/\n", true},
		"narrowed by a second line":  {twoTokens + "revoked SECRET(revoked) read:other/\n", true},
		"another line appears twice": {kept + kept, true},
		"empty file":                 {"", false},
		"only comments":              {"# none\n", false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tokens, file := watchNewFile(t, twoTokens)
				writeTokens(t, file, tt.text)
				advance(revocationTime)

				if canRead(tokens, "revoked", "shop/a") {
					t.Error("the revoked token still works")
				}
				if got := canRead(tokens, "kept", "shop/a"); got != tt.wantKept {
					t.Errorf("the other token works = %t, want %t", got, tt.wantKept)
				}
			})
		})
	}
}

func TestTokensAreRevokedUntilMissingFileReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tokens, file := watchNewFile(t, twoTokens)
		if err := os.Remove(file); err != nil {
			t.Fatal(err)
		}
		advance(revocationTime)
		if canRead(tokens, "kept", "shop/a") {
			t.Error("a token still works although its file is gone")
		}

		writeTokens(t, file, twoTokens)
		advance(revocationTime)
		if !canRead(tokens, "kept", "shop/a") {
			t.Error("a token does not work although its file is back")
		}
	})
}

func TestFurtherEditsDoNotPostponeRevocation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tokens, file := watchNewFile(t, twoTokens)
		text := ""
		for i := range revocationTime / time.Second {
			text += fmt.Sprintf("t%d SECRET(%[1]d) read:\n", i)
			writeTokens(t, file, text)
			advance(time.Second)
		}

		if canRead(tokens, "revoked", "shop/a") {
			t.Error("the revoked token still works")
		}
	})
}

// Wherever the writer pauses, the part that it has written must neither take access away nor grant
// more, as "read:" would if it were cut from "read:shop/".
func TestPartlyWrittenFileChangesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tokens, file := watchNewFile(t, twoTokens)
		whole, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}

		for length := range len(whole) {
			writeTokens(t, file, string(whole[:length]))
			advance(5 * time.Second)
			for _, secret := range []string{"kept", "revoked"} {
				if !canRead(tokens, secret, "shop/a") {
					t.Fatalf("%s is locked out while the file contains %q", secret, whole[:length])
				}
				if canRead(tokens, secret, "salaries") {
					t.Fatalf("%s gains access while the file contains %q", secret, whole[:length])
				}
			}

			writeTokens(t, file, string(whole))
			advance(time.Second)
		}
	})
}

func TestLastLineNeedsNoNewline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tokens, file := watchNewFile(t, twoTokens)
		writeTokens(t, file, twoTokens+"new SECRET(new) read:")
		advance(revocationTime)
		if !canRead(tokens, "new", "a") {
			t.Error("the new token does not work")
		}
	})
}

// A pipe, as in --tokens <(command), is empty from the second read on.
func TestTokensFromPipeStayInEffect(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	fmt.Fprintf(w, "kept sha256:%x read:\n", sha256.Sum256([]byte("kept")))
	w.Close()

	synctest.Test(t, func(t *testing.T) {
		tokens := watchTokens(t, access.Settings{Tokens: fmt.Sprintf("/dev/fd/%d", r.Fd()), StaticTokens: true})
		advance(time.Minute)
		if !canRead(tokens, "kept", "a") {
			t.Error("the token has stopped working")
		}
	})
}

func TestTokensFileMayComeFromAnyEditor(t *testing.T) {
	t.Parallel()
	for name, text := range map[string]string{
		"byte order mark":  "\ufeff" + twoTokens,
		"two joined files": "\ufeff# first\n\ufeff" + twoTokens,
		"CRLF":             strings.ReplaceAll(twoTokens, "\n", "\r\n"),
		"CR":               strings.ReplaceAll("# tokens\n"+twoTokens, "\n", "\r"),
	} {
		tokens, _, err := openTokens(t, text, time.Now)
		if err != nil {
			t.Errorf("%s: %v", name, err)
		} else if !canRead(tokens, "kept", "shop/a") {
			t.Errorf("%s: the token does not work", name)
		}
	}
}

func TestEndlessTokensFileIsRejected(t *testing.T) {
	t.Parallel()
	_, err := access.Open("/dev/zero", time.Now, zap.NewNop())
	if want := "/dev/zero is larger than 16 MiB"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("error = %v, want it to contain %q", err, want)
	}
}

func TestGuardEndsOnlyRequestsThatLoseAccess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		advance(24*time.Hour - time.Minute) // virtual time starts at midnight
		today := time.Now().UTC().Format(time.DateOnly)
		unchanged := "kept SECRET(kept) read:\nexpiring SECRET(expiring) read: " + today + "\n"
		tokens, file := watchNewFile(t, unchanged+"revoked SECRET(revoked) read:\nfinished SECRET(finished) read:\n"+
			"narrowed SECRET(narrowed) read:\nrenamed SECRET(renamed) read:\n")

		want := map[string]int32{"kept": 0, "renamed": 0, "finished": 0, "revoked": 1, "narrowed": 1, "expiring": 1}
		ended := make(map[string]*atomic.Int32)
		for secret := range want {
			token, err := tokens.Find([]byte("Bearer " + secret))
			if err != nil {
				t.Fatal(err)
			}
			count := new(atomic.Int32)
			ended[secret] = count
			allows := func(token *access.Token) bool { return token.Allows(access.Read, []byte("a")) }
			if release := tokens.Guard(token, allows, func() { count.Add(1) }); secret == "finished" {
				release()
			}
		}

		writeTokens(t, file, unchanged+"narrowed SECRET(narrowed) read:b\nother SECRET(renamed) read:a\n")
		advance(time.Minute + revocationTime)
		for secret, count := range ended {
			if got := count.Load(); got != want[secret] {
				t.Errorf("the request with the token %s was ended %d times, want %d", secret, got, want[secret])
			}
		}
	})
}
