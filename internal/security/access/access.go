// Package access authorises clients. A file lists tokens and their permissions. Clients send a
// token's secret, and the file stores only its SHA-256.
package access

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// unauthorized returns the error for a request that needs a token, or a different one.
func unauthorized(format string, args ...any) error {
	return protocol.NewProblem(http.StatusUnauthorized, "unauthorized", fmt.Sprintf(format, args...))
}

// Right is a kind of operation that tokens allow.
type Right string

// The rights. Read and Write are for keys with certain prefixes, and neither includes the other.
const (
	Read    Right = "read"
	Write   Right = "write"
	Route   Right = "route"   // use the routes of a program whose paths have certain prefixes
	Admin   Right = "admin"   // change members, take backups
	Session Right = "session" // open sessions and send writes for other clients, as a balancer does
)

func (r Right) hasPrefix() bool { return r == Read || r == Write || r == Route }

// Token has the rights of one line of the file.
type Token struct {
	// Name is the same for the old and the new token during a rotation. It is Anonymous for
	// requests without a token.
	Name    string
	rights  map[Right][]string // prefixes of keys; only "" for the rights that are not for keys
	expires time.Time          // zero: never
	found   prometheus.Counter // how often Find returned the token
}

// Anonymous is the name for requests without a token.
const Anonymous = "-"

// unrestricted is the token of every request if no file is configured.
var unrestricted = &Token{Name: Anonymous}

// Allows reports whether the token has a right. For Read and Write, key is the key, or the prefix
// of a list of keys; for the other rights, key is ignored.
func (t *Token) Allows(right Right, key []byte) bool {
	if t == unrestricted {
		return true
	}
	for _, prefix := range t.rights[right] {
		// This is bytes.HasPrefix without a copy of the prefix.
		if len(key) >= len(prefix) && string(key[:len(prefix)]) == prefix {
			return true
		}
	}
	return false
}

// Check returns an error, which is a protocol.Problem, unless the token has a right. The parameters
// are those of Allows.
func (t *Token) Check(right Right, key []byte) error {
	if t.Allows(right, key) {
		return nil
	}
	missing := string(right)
	if right.hasPrefix() {
		missing = fmt.Sprintf("%s for %.100q", right, key)
	}
	if t.Name == Anonymous {
		return unauthorized("the request has no token but requires the permission %s; send Authorization: Bearer dng_…",
			missing)
	}
	return protocol.NewProblem(http.StatusForbidden, "forbidden",
		fmt.Sprintf("token %s lacks the permission %s; add it to the line for %[1]s in the tokens file", t.Name, missing))
}

// Find returns the token for a request with this Authorization header, which may be nil. Other
// schemes than Bearer count as no token. Find allocates no memory unless it returns an error. A nil
// *Tokens allows everything.
func (t *Tokens) Find(authorization []byte) (*Token, error) {
	if t == nil {
		return unrestricted, nil
	}
	const scheme = "bearer "
	sum := noSecret
	if http1.HasPrefixFold(authorization, scheme) {
		sum = sha256.Sum256(bytes.TrimSpace(authorization[len(scheme):]))
	}
	token := t.table.Load().tokens[sum]
	switch {
	case token == nil:
		return nil, unauthorized("unknown token: its SHA-256 is not in this host's tokens file")
	case !token.expires.IsZero() && !t.now().Before(token.expires):
		lastDay := token.expires.AddDate(0, 0, -1).Format(time.DateOnly)
		return nil, unauthorized("token %s was only valid until %s; create a new one with dengine-node token",
			token.Name, lastDay)
	}
	token.found.Inc()
	return token, nil
}

// FindForRoute is Find for the routes of a program, which may have tokens of its own. An
// Authorization header that is not a dengine token counts as none.
func (t *Tokens) FindForRoute(authorization []byte) (*Token, error) {
	_, secret, _ := bytes.Cut(authorization, []byte(" "))
	if !bytes.HasPrefix(bytes.TrimSpace(secret), []byte(secretPrefix)) {
		authorization = nil
	}
	return t.Find(authorization)
}

// CheckAdmin returns the error for a request with this Authorization header, unless its token has
// the right Admin.
func (t *Tokens) CheckAdmin(authorization []byte) *protocol.Problem {
	token, err := t.Find(authorization)
	if err == nil {
		err = token.Check(Admin, nil)
	}
	problem, _ := errors.AsType[*protocol.Problem](err) // nil if err is nil
	return problem
}

// Tokens has the tokens of a file, and replaces them while the program runs. Its methods may be
// called concurrently.
//
// Each line of the file has a name, the SHA-256 of the secret, the rights, and optionally the last
// day (UTC) on which the token is valid. The line "-  -  RIGHTS" is for requests without a token.
type Tokens struct {
	path  string
	now   func() time.Time
	log   *zap.Logger
	found *prometheus.CounterVec
	table atomic.Pointer[table]
}

// secretPrefix begins every secret, so that programs that search for leaked secrets recognise them.
const secretPrefix = "dng_"

type hash = [sha256.Size]byte

// noSecret is the hash for requests without a token.
var noSecret = sha256.Sum256(nil)

// table has the content of the file at one time.
type table struct {
	tokens map[hash]*Token
	hash   string
	proof  string        // see Tokens.Proof
	proofs map[hash]bool // has the hash of the proof of each line
}

// Open reads the tokens file at path. now is the clock that decides which tokens have expired.
func Open(path string, now func() time.Time, log *zap.Logger) (*Tokens, error) {
	t := &Tokens{path: path, now: now, log: log.Named("access")}
	t.found = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "dengine_token_checks_total",
		Help: "Requests by token name; - counts requests without a token.",
	}, []string{"token"})
	if err := t.Reload(); err != nil {
		return nil, err
	}
	return t, nil
}

// Reload reads the file again. If it cannot be used, Reload returns an error, and the old tokens
// stay in use.
func (t *Tokens) Reload() error {
	text, err := os.ReadFile(t.path)
	if err != nil {
		return fmt.Errorf("tokens: %w", certs.ExplainPermission(err))
	}
	parsed, err := parse(string(text))
	if err != nil {
		return fmt.Errorf("%s: %w", t.path, err)
	}
	if old := t.table.Load(); old == nil || old.hash != parsed.hash {
		for _, token := range parsed.tokens {
			token.found = t.found.WithLabelValues(token.Name)
		}
		t.table.Store(parsed)
		t.log.Info("tokens loaded", zap.String("file", t.path),
			zap.Int("tokens", len(parsed.tokens)), zap.String("hash", parsed.hash))
	}
	return nil
}

// AreRequired reports whether a client needs a token to act as an operator, and to write all keys.
func (t *Tokens) AreRequired() bool {
	if t == nil {
		return false
	}
	anonymous := t.table.Load().tokens[noSecret]
	return !anonymous.Allows(Admin, nil) && !anonymous.Allows(Write, nil)
}

// Proof returns an Authorization header that shows that its sender has the tokens file, or "" if the
// file has no hash. With it, a balancer without a certificate opens sessions.
//
// The proof is derived from the first hash in the file, and IsProof accepts that of any line. So it
// stays valid while a changed file is being copied to the hosts.
func (t *Tokens) Proof() string {
	if t == nil {
		return ""
	}
	return t.table.Load().proof
}

// IsProof reports whether an Authorization header is the Proof of a file that has a token in common
// with this one.
func (t *Tokens) IsProof(authorization []byte) bool {
	return t != nil && t.table.Load().proofs[sha256.Sum256(authorization)]
}

// Hash returns a hash of the file in use, to find nodes whose copy is out of date.
func (t *Tokens) Hash() string { return t.table.Load().hash }

func parse(text string) (*table, error) {
	fileHash := sha256.Sum256([]byte(text))
	out := &table{
		tokens: map[hash]*Token{noSecret: {Name: Anonymous}},
		hash:   hex.EncodeToString(fileHash[:8]),
		proofs: make(map[hash]bool),
	}
	lineOf := make(map[hash]int) // the number of the line that has a hash
	number := 0
	for line := range strings.Lines(text) {
		number++
		fields := strings.Fields(line)
		if len(fields) == 0 || strings.HasPrefix(fields[0], "#") {
			continue
		}
		token, sum, err := parseLine(fields)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", number, err)
		}
		if lineOf[sum] != 0 {
			return nil, fmt.Errorf("line %d has the same hash as line %d; delete one of them",
				number, lineOf[sum])
		}
		lineOf[sum] = number
		out.tokens[sum] = token
		if token.Name != Anonymous {
			proof := fmt.Sprintf("Balancer %x", sha256.Sum256(sum[:]))
			out.proof = cmp.Or(out.proof, proof)
			out.proofs[sha256.Sum256([]byte(proof))] = true
		}
	}
	if len(lineOf) == 0 { // perhaps an editor is writing the file
		return nil, errors.New("the file contains no tokens; generate one with dengine-node token")
	}
	return out, nil
}

var nameForm = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}$`)

// parseLine parses the fields of a line: the name, the hash, the rights, and optionally a date.
func parseLine(fields []string) (t *Token, sum hash, err error) {
	// This check comes first, because the other errors quote the line, and are logged.
	if slices.ContainsFunc(fields, isSecret) {
		return nil, sum, errors.New("the line contains a secret instead of its SHA-256; " +
			"generate a new line with dengine-node token")
	}
	t = &Token{Name: fields[0], rights: make(map[Right][]string)}
	if !nameForm.MatchString(t.Name) {
		return nil, sum, fmt.Errorf("name %q: want 1 to 64 letters, digits, dots, dashes or underscores", t.Name)
	}
	var hashField string
	if len(fields) > 1 {
		hashField = fields[1]
	}
	sum, err = parseHash(t.Name, hashField)
	if err != nil {
		return nil, sum, err
	}
	err = t.parseRights(fields[2:])
	return t, sum, err
}

func isSecret(text string) bool { return strings.HasPrefix(text, secretPrefix) }

// parseHash parses the hash of the token with a name.
func parseHash(name, field string) (hash, error) {
	text, hasPrefix := strings.CutPrefix(field, "sha256:")
	if name == Anonymous {
		if text != "-" {
			return noSecret, errors.New(`the name "-" is reserved for requests without a token, so its hash must also be "-"`)
		}
		return noSecret, nil
	}
	sum, err := hex.DecodeString(text)
	if !hasPrefix || err != nil || len(sum) != sha256.Size || hash(sum) == noSecret {
		return noSecret, fmt.Errorf(
			"%s has no hash: want sha256: and 64 hexadecimal digits, as printed by dengine-node token", name)
	}
	return hash(sum), nil
}

// parseRights parses the rights of a token. The last field may be a date instead.
func (t *Token) parseRights(fields []string) error {
	for i, field := range fields {
		lastDay, dateErr := time.Parse(time.DateOnly, field)
		name, prefix, hasPrefix := strings.Cut(field, ":")
		right := Right(name)
		switch {
		case hasPrefix && right.hasPrefix(), Right(field) == Admin, Right(field) == Session:
			t.rights[right] = append(t.rights[right], prefix)
		case dateErr == nil && i == len(fields)-1:
			t.expires = lastDay.AddDate(0, 0, 1)
		default:
			return fmt.Errorf("%s has an invalid permission %q: want read:PREFIX, write:PREFIX, route:/PATH, admin or session, "+
				"or a trailing date such as 2027-12-31", t.Name, field)
		}
	}
	return nil
}

// New creates a token. It returns the line for the file, and the secret, which is stored nowhere.
// rights are as in the file, and may end with a date.
func New(name string, rights ...string) (line, secret string, err error) {
	var random [32]byte
	_, _ = rand.Read(random[:]) // never returns an error
	secret = secretPrefix + base64.RawURLEncoding.EncodeToString(random[:])
	sum := sha256.Sum256([]byte(secret))
	fields := append([]string{name, fmt.Sprintf("sha256:%x", sum)}, rights...)
	line = strings.Join(fields, "  ")
	if _, err := parse(line); err != nil {
		return "", "", err
	}
	return line, secret, nil
}
