package access

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

const (
	// pollInterval is how often the tokens file is read.
	pollInterval = time.Second
	// confirmations is how many further reads must agree that a token's line is missing, invalid or
	// without a newline. Until then, the likely cause is that the file is still being written.
	confirmations = 5

	maxFileBytes = 16 << 20 // enough for 100,000 tokens
)

// fileState is what Tokens remembers from one read of the file to the next.
type fileState struct {
	mu       sync.Mutex
	isStatic bool // it is only read once, because of Settings.StaticTokens
	mounts   seenMounts
	text     string
	parsed   parsedFile // from text
	parseErr error
	pending  map[hash]pendingChange
}

// A pendingChange is a change to one token that has yet to be confirmed.
type pendingChange struct {
	line  string // empty if the token is to be revoked
	reads int    // consecutive reads that have found this
}

// Open loads the tokens file at path, and fails unless all of it is valid. The now function is used
// to check for expiry.
func Open(path string, now func() time.Time, log *zap.Logger) (*Tokens, error) {
	t := &Tokens{path: path, now: now, log: log.Named("access")}
	t.lookups = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "dengine_token_checks_total",
		Help: "Requests by token name; - counts requests without a token.",
	}, []string{"token"})
	t.table.Store(&table{tokens: make(map[hash]*Token)})
	t.file.mounts = seenMounts{}

	if err := t.Reload(); err != nil {
		return nil, err
	}
	return t, nil
}

// openTokens opens the tokens file that settings specify. Unless it is static, it refuses one whose edits we
// would miss.
//
// This is only checked at startup. Rejecting all tokens once such a file has been replaced would turn an
// ordinary edit into an outage.
func openTokens(settings Settings, now func() time.Time, log *zap.Logger) (*Tokens, error) {
	if !settings.StaticTokens {
		if err := checkEditable(settings.Tokens); err != nil {
			return nil, err
		}
	}

	t, err := Open(settings.Tokens, now, log)
	if err != nil {
		return nil, err
	}
	t.file.isStatic = settings.StaticTokens
	return t, nil
}

// Reload rereads a tokens file that is known to be completely written, and applies it immediately.
// Even if it returns an error, only the tokens on valid lines remain in effect.
func (t *Tokens) Reload() error { return t.load(0) }

// poll is like Reload but allows for a file that is being written. It must be called every
// pollInterval.
func (t *Tokens) poll() error { return t.load(confirmations) }

func (t *Tokens) load(confirmations int) error {
	defer t.enforceGuards() // tokens also expire while the file stays the same

	f := &t.file
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.isStatic {
		return nil
	}

	// A file that we cannot read counts as empty, because it may have been replaced to revoke a token.
	text, readErr := readFile(t.path)
	if errors.Is(readErr, syscall.EMFILE) || errors.Is(readErr, syscall.ENFILE) {
		return fmt.Errorf("tokens: %w", readErr) // this says nothing about the file
	}
	if err := f.mounts.checkUnmoved(t.path); err != nil {
		text, readErr = "", err
	}

	changed := text != f.text || f.parsed.tokens == nil
	if changed {
		f.text = text
		f.parsed, f.parseErr = parse(text)
	}
	if changed || len(f.pending) > 0 {
		t.apply(confirmations)
	}

	if readErr != nil {
		return fmt.Errorf("tokens: %w", certs.ExplainPermission(readErr))
	}
	if f.parseErr != nil {
		return fmt.Errorf("%s: %w", t.path, f.parseErr)
	}
	return nil
}

// readFile is like os.ReadFile but limits the size, and returns no text if it fails.
func readFile(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()

	text, err := io.ReadAll(io.LimitReader(file, maxFileBytes+1))
	if err != nil {
		return "", err
	}
	if len(text) > maxFileBytes {
		return "", fmt.Errorf("%s is larger than %d MiB; check that it is the right file", path, maxFileBytes>>20)
	}
	return string(text), nil
}

// apply brings the tokens in line with the latest read. A complete line takes effect immediately, and
// any other change once it is confirmed. Each token has its own count, so that further edits cannot
// postpone a revocation. t.file.mu must be held.
func (t *Tokens) apply(confirmations int) {
	f := &t.file
	old := t.table.Load()
	tokens := maps.Clone(old.tokens)
	pending := make(map[hash]pendingChange)

	all := maps.Clone(old.tokens)
	maps.Copy(all, f.parsed.tokens)
	for sum := range all {
		have, want := old.tokens[sum], f.parsed.tokens[sum]
		if have != nil && want != nil && have.line == want.line {
			continue
		}

		change := pendingChange{line: want.text(), reads: 1}
		if earlier := f.pending[sum]; earlier.line == change.line {
			change.reads += earlier.reads
		}

		switch certain := want != nil && want.complete; {
		case !certain && change.reads <= confirmations:
			pending[sum] = change
		case want == nil:
			delete(tokens, sum)
		default:
			want.lookups = t.lookups.WithLabelValues(want.Name)
			tokens[sum] = want
		}
	}
	f.pending = pending

	next := &table{tokens: tokens, fileHash: old.fileHash, proof: old.proof, proofHashes: make(map[hash]bool)}
	for sum := range tokens {
		if sum != noSecret {
			next.proofHashes[sha256.Sum256([]byte(proofOf(sum)))] = true
		}
	}
	if first := f.parsed.first; first != nil && tokens[first.sum] != nil {
		next.proof = proofOf(first.sum)
	}
	if len(pending) == 0 {
		next.fileHash = f.parsed.hash
	}
	t.table.Store(next)

	if next.fileHash != old.fileHash && (old.fileHash != "" || f.parseErr == nil) { // Open fails on an invalid file
		t.log.Info("tokens loaded", zap.String("file", t.path),
			zap.Int("tokens", len(next.proofHashes)), zap.String("hash", next.fileHash)) // without the anonymous one
	}
}

// proofOf returns the Proof that is derived from a secret's hash.
func proofOf(sum hash) string { return fmt.Sprintf("Balancer %x", sha256.Sum256(sum[:])) }
