// Package redact removes credentials from text that is about to be shown or logged.
//
// A secret can end up in any setting, URL or file name by mistake, and errors quote all of those. The
// programs therefore redact where text leaves them, rather than where it is formatted. Stored keys and
// values, and the secret that the token command prints, don't pass through here.
package redact

import (
	"io"
	"regexp"
)

var (
	// secret matches a token's secret, even if it has lost a few of its 43 random characters. Shorter
	// matches would include ordinary file names.
	secret = regexp.MustCompile(`dng_[\w-]{32,}`)

	// userInfo matches the user name and password in a URL.
	userInfo = regexp.MustCompile(`://[^/\s",]*@`)
)

// String returns text without the secrets of tokens and the credentials in URLs. JSON and TOML stay
// valid.
func String(text string) string {
	text = secret.ReplaceAllLiteralString(text, "dng_…")
	return userInfo.ReplaceAllLiteralString(text, "://…@")
}

// Bytes is like [String], but doesn't copy text unless it has to.
func Bytes(text []byte) []byte {
	if !secret.Match(text) && !userInfo.Match(text) {
		return text
	}
	return []byte(String(string(text)))
}

// HasSecret reports whether text contains a token's secret.
func HasSecret(text string) bool { return secret.MatchString(text) }

// Writer returns a writer that redacts each write to w. Lines must not be split across writes.
func Writer(w io.Writer) io.Writer { return writer{w} }

type writer struct{ w io.Writer }

func (w writer) Write(p []byte) (int, error) {
	if _, err := w.w.Write(Bytes(p)); err != nil {
		return 0, err
	}
	return len(p), nil
}
