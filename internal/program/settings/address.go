package settings

import (
	"flag"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
)

// Address returns a flag.Value for an address in the format accepted by ParseAddress.
func Address(p *string) flag.Value {
	return Parsed(p, ParseAddress, identity)
}

// ParseAddress converts an http:// URL to HOST:PORT, with a default port of 80. Input that does not
// contain "://" is returned as is, and must be validated by the caller.
func ParseAddress(s string) (string, error) { return parseURL(s, "http") }

// ParseServer is like ParseAddress but also accepts https:// URLs, with a default port of 443. It
// returns either HOST:PORT or https://HOST:PORT.
func ParseServer(s string) (string, error) { return parseURL(s, "http", "https") }

// RequireScheme checks an address that is about to receive a token without TLS. It returns an error
// unless the user has asked for that with http://, because they may only have forgotten --certs.
func RequireScheme(s string) error {
	if strings.Contains(s, "://") {
		return nil
	}
	return fmt.Errorf("%q has no scheme, so the token could be sent unencrypted by mistake; "+
		"add --certs for TLS, or use http://%s if the cluster has no TLS", s, strings.TrimSpace(s))
}

func parseURL(s string, schemes ...string) (string, error) {
	s = strings.TrimSpace(s)
	if !strings.Contains(s, "://") {
		return s, nil
	}

	want := "want HOST:PORT or " + strings.Join(schemes, "://HOST:PORT or ") + "://HOST:PORT"
	u, err := url.Parse(s)
	switch {
	case err != nil:
		return "", fmt.Errorf("%q: %s", s, want)
	case !slices.Contains(schemes, u.Scheme):
		return "", fmt.Errorf("%q: %s is not supported: %s", s, u.Scheme, want)
	}
	hasPath := u.Path != "" && u.Path != "/"
	if u.Host == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "" || hasPath {
		return "", fmt.Errorf("%q: %s, without a path, query or user name", s, want)
	}

	prefix := ""
	port := "80"
	if u.Scheme == "https" {
		prefix = "https://"
		port = "443"
	}
	if u.Port() == "" {
		u.Host = net.JoinHostPort(u.Hostname(), port)
	}
	return prefix + u.Host, nil
}

// ParseEndpoint parses a string such as "id=n1,http=HOST:PORT" into a map, rejecting keys that are
// not listed in known. Every value other than id is an address and is passed through parse.
func ParseEndpoint(s string, parse func(string) (string, error), known ...string) (map[string]string, error) {
	out := make(map[string]string)
	for part := range strings.SplitSeq(s, ",") {
		k, v, ok := strings.Cut(strings.TrimSpace(part), "=")
		if !ok {
			return nil, fmt.Errorf("%q: want key=value, as in id=NAME,http=HOST:PORT,health=HOST:PORT", part)
		}
		if !slices.Contains(known, k) {
			return nil, fmt.Errorf("unknown key %q: want %s", k, strings.Join(known, ", "))
		}
		if _, dup := out[k]; dup {
			return nil, fmt.Errorf("duplicate key %q", k)
		}

		if k != "id" {
			var err error
			if v, err = parse(v); err != nil {
				return nil, fmt.Errorf("%s: %w", k, err)
			}
		}
		out[k] = v
	}
	return out, nil
}
