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

// match returns resp, marked as failed if it has a successful status but one of the patterns matches
// none of its lines.
func match(resp response, patterns []*regexp.Regexp) (_ response, err error) {
	if resp.isSuccess() {
		resp.objection, err = findMismatch(patterns, resp.body, resp.cut)
	}
	return resp, err
}

// findMismatch describes the first pattern that matches no line of body, or returns "" if there is none.
// cut is the reason that body is incomplete, if it is.
func findMismatch(patterns []*regexp.Regexp, body []byte, cut error) (string, error) {
	for _, re := range patterns {
		switch {
		case hasMatchingLine(re, body, cut == nil):
		case cut != nil:
			return "", fmt.Errorf("%w: %w", errIncomplete, cut)
		default:
			return fmt.Sprintf("no line matches %#q", re), nil
		}
	}
	return "", nil
}

func compile(patterns []string) (compiled []*regexp.Regexp, err error) {
	for _, pattern := range patterns {
		re, err := regexp.Compile(pattern)
		if err != nil {
			return nil, err
		}
		compiled = append(compiled, re)
	}
	return compiled, nil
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
