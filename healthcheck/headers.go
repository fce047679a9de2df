package healthcheck

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"unicode"
)

// headerName matches a field name, as defined in RFC 9110, section 5.1.
var headerName = regexp.MustCompile("^[\\w!#$%&'*+.^`|~-]+$")

// parseHeaders parses Checks.Headers. Errors identify a header by its position, because any part of a
// malformed one could be the secret.
func parseHeaders(lines []string) (http.Header, error) {
	header := make(http.Header)
	for i, line := range lines {
		name, value, _ := strings.Cut(line, ":")
		name = http.CanonicalHeaderKey(name)
		value = strings.TrimSpace(value)

		switch {
		case !headerName.MatchString(name) || value == "":
			return nil, fmt.Errorf("health header %d: want NAME: VALUE, in quotes", i+1)
		case strings.ContainsFunc(value, func(r rune) bool { return unicode.IsControl(r) && r != '\t' }):
			return nil, fmt.Errorf("health header %d: the value contains a line break or another control character", i+1)
		case name == "Host":
			return nil, fmt.Errorf("health header %d: use health-host to set Host", i+1)
		case name == "Content-Length", name == "Transfer-Encoding", name == "Trailer":
			return nil, fmt.Errorf("health header %d: %s has no effect, because checks have no body", i+1, name)
		}
		header.Add(name, value)
	}
	return header, nil
}
