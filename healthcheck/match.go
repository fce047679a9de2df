package healthcheck

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
)

// MaxMatchBytes is how much of a body is searched for [Checks].PrimaryMatch or ReplicaMatch.
const MaxMatchBytes = 8 << 20

// errIncomplete indicates that the line that a check looks for may be in a part of the body that was
// not read. That says nothing about the backend's role.
var errIncomplete = errors.New("no line matched, but the body is incomplete")

// match returns resp, marked as failed if it has a successful status but no line that matches
// pattern. An empty pattern accepts any body.
func match(resp response, pattern string) (response, error) {
	if pattern == "" || !resp.isSuccess() {
		return resp, nil
	}
	re, err := regexp.Compile(pattern)
	if err != nil {
		return response{}, err
	}

	switch {
	case hasMatchingLine(re, resp.body, resp.cut == nil):
	case resp.cut != nil:
		return response{}, fmt.Errorf("%w: %w", errIncomplete, resp.cut)
	default:
		resp.objection = fmt.Sprintf("no line matches %#q", pattern)
	}
	return resp, nil
}

// hasMatchingLine reports whether re matches a line of body. In an incomplete body, a match must end
// before the cut, because "leader 1" could be the start of "leader 10".
func hasMatchingLine(re *regexp.Regexp, body []byte, complete bool) bool {
	for line := range bytes.Lines(body) {
		text := bytes.TrimRight(line, "\r\n")
		wholeLine := complete || len(text) < len(line)
		if at := re.FindIndex(text); at != nil && (wholeLine || at[1] < len(text)) {
			return true
		}
	}
	return false
}
