package access

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"
)

// A parsedFile holds what one version of the tokens file says.
type parsedFile struct {
	tokens map[hash]*Token // always has an entry for noSecret
	first  *Token          // the first token that has a secret, if any
	hash   string
}

// parse returns the tokens on the valid lines of text, along with an error about the first invalid
// line. Lines that disagree about a token are all invalid.
func parse(text string) (parsedFile, error) {
	fileHash := sha256.Sum256([]byte(text))
	out := parsedFile{tokens: make(map[hash]*Token), hash: hex.EncodeToString(fileHash[:8])}

	var firstErr error
	lineByHash := make(map[hash]int) // used to report duplicate hashes
	lineNum := 0
	for line := range strings.Lines(lineEndings.Replace(text)) {
		lineNum++
		fields := strings.Fields(strings.TrimPrefix(line, byteOrderMark)) // cat leaves the marks of later files inside
		if len(fields) == 0 || strings.HasPrefix(fields[0], "#") {
			continue
		}

		token, sum, err := parseLine(fields)
		if err != nil {
			redacted := embeddedSecret.ReplaceAllString(err.Error(), secretPrefix+"…")
			firstErr = cmp.Or(firstErr, fmt.Errorf("line %d: %.500s", lineNum, redacted))
			continue
		}
		token.sum = sum
		token.line = strings.Join(fields, " ")
		token.complete = strings.HasSuffix(line, "\n")

		if earlier := lineByHash[sum]; earlier != 0 {
			firstErr = cmp.Or(firstErr, fmt.Errorf("line %d has the same hash as line %d; delete one of them", lineNum, earlier))
			if out.tokens[sum].text() != token.line {
				delete(out.tokens, sum)
			}
			continue
		}

		lineByHash[sum] = lineNum
		out.tokens[sum] = token
		if token.Name != Anonymous {
			out.first = cmp.Or(out.first, token)
		}
	}

	if len(lineByHash) == 0 {
		firstErr = cmp.Or(firstErr, errors.New("the file contains no tokens; generate one with dengine-node token"))
	}
	if out.tokens[noSecret] == nil {
		out.tokens[noSecret] = &Token{Name: Anonymous, sum: noSecret}
	}
	return out, firstErr
}

const byteOrderMark = "\ufeff"

var lineEndings = strings.NewReplacer("\r\n", "\n", "\r", "\n")

var validName = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}$`)

// parseLine parses a line's fields: name, hash, permissions and an optional expiry date.
func parseLine(fields []string) (t *Token, sum hash, err error) {
	// Check for secrets first, since the other errors quote the line and end up in the log.
	if slices.ContainsFunc(fields, isSecret) {
		return nil, sum, errors.New("the line contains a secret instead of its SHA-256; " +
			"generate a new line with dengine-node token")
	}

	if strings.Contains(strings.Join(fields, ""), "\x00") {
		return nil, sum, errors.New("the line contains NUL bytes, as UTF-16 text does; save the file as UTF-8")
	}

	t = &Token{Name: fields[0], permissions: make(map[Permission][]string)}
	if !validName.MatchString(t.Name) {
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

	err = t.parsePermissions(fields[2:])
	return t, sum, err
}

// embeddedSecret matches a secret inside a longer field, such as TOKEN=dng_…. It also matches some
// valid key prefixes, so it is only used to redact errors.
var embeddedSecret = regexp.MustCompile(secretPrefix + `[A-Za-z0-9_-]{43}`)

func isSecret(text string) bool { return strings.HasPrefix(text, secretPrefix) }

// parseHash parses the hash field of the named token.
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

// parsePermissions parses a list of permissions, optionally followed by an expiry date.
func (t *Token) parsePermissions(fields []string) error {
	for i, field := range fields {
		lastDay, dateErr := time.Parse(time.DateOnly, field)
		name, prefix, hasPrefix := strings.Cut(field, ":")
		perm := Permission(name)
		switch {
		case hasPrefix && perm.takesPrefix(), Permission(field) == Admin, Permission(field) == Session:
			t.permissions[perm] = append(t.permissions[perm], prefix)
		case dateErr == nil && i == len(fields)-1:
			t.expires = lastDay.AddDate(0, 0, 1)
		default:
			return fmt.Errorf("%s has an invalid permission %q: want read:PREFIX, write:PREFIX, route:/PATH, admin or session, "+
				"or a trailing date such as 2027-12-31", t.Name, field)
		}
	}
	return nil
}

// New generates a token and returns its line for the tokens file along with its secret, which is
// not stored anywhere. permissions uses the same syntax as the file and may end with an expiry
// date.
func New(name string, permissions ...string) (line, secret string, err error) {
	var random [32]byte
	_, _ = rand.Read(random[:]) // never returns an error
	secret = secretPrefix + base64.RawURLEncoding.EncodeToString(random[:])

	sum := sha256.Sum256([]byte(secret))
	fields := append([]string{name, fmt.Sprintf("sha256:%x", sum)}, permissions...)
	if strings.ContainsFunc(strings.Join(fields, ""), unicode.IsSpace) { // it would add a permission, or a whole line
		return "", "", errors.New("a name or a permission cannot contain whitespace; pass each as its own argument")
	}

	line = strings.Join(fields, "  ")
	if _, err := parse(line); err != nil {
		return "", "", err
	}
	return line, secret, nil
}
