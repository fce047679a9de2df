package access

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// A persistent error is logged within 10s and then once a day. A transient error is not logged at
// all.
func TestPersistentReloadErrorIsLoggedOncePerDay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.DebugLevel)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var problem atomic.Value
		problem.Store("")
		go watch(ctx, zap.New(core), certsInterval, func() error {
			if text := problem.Load().(string); text != "" {
				problem.CompareAndSwap("copying", "")
				return errors.New(text)
			}
			return nil
		})

		for _, c := range []struct {
			problem string
			wait    time.Duration
			want    int
		}{
			{"", time.Minute, 0},
			{"copying", time.Minute, 0},
			{"broken", 10 * time.Second, 1},
			{"broken", 23 * time.Hour, 0},
			{"broken", 2 * time.Hour, 1},
			{"worse", 10 * time.Second, 1},
		} {
			problem.Store(c.problem)
			time.Sleep(c.wait)
			synctest.Wait()
			if got := logs.TakeAll(); len(got) != c.want {
				t.Errorf("reload error %q lasted %v: new log lines = %v, want %d of them", c.problem, c.wait, got, c.want)
			}
		}
	})
}

// Some file sharing between a host and its containers makes a mounted file vanish when it is replaced.
func TestStaticTokensOutliveTheirFile(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(path, []byte("- - read:\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	s, err := OpenSecurity(Settings{Tokens: path, StaticTokens: true}, time.Now, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}

	if err := errors.Join(os.Remove(path), s.Tokens.Reload()); err != nil {
		t.Error(err)
	}
	if !s.Tokens.AllowsAnonymous(Read, nil) {
		t.Error("the permission was lost along with the file")
	}
}
