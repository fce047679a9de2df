package httpapi

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/node/internal/engine"
)

// absentTag is the ETag of a key that does not exist. Without one, a script that copies a response's
// ETag into If-Match would send an empty header, which curl drops, making the write unconditional.
const absentTag = `"0"`

// parseConditions parses the If-Match and If-None-Match headers. A nil argument means that the
// header is absent.
func parseConditions(ifMatch, ifNoneMatch []byte) (engine.Condition, error) {
	switch {
	case ifMatch != nil && ifNoneMatch != nil:
		return engine.Condition{}, errors.New("If-Match and If-None-Match: send only one of them")
	case string(ifMatch) == "*":
		return engine.IfExists(), nil
	case string(ifNoneMatch) == "*":
		return engine.IfAbsent(), nil
	case ifMatch != nil:
		tags, err := parseTags(string(ifMatch))
		if err == nil && listsAbsent(ifMatch) {
			return engine.IfAbsent(), checkAbsentAlone(tags)
		}
		return engine.IfMatch(tags...), err
	case ifNoneMatch != nil:
		tags, err := parseWeakTags(ifNoneMatch)
		if err == nil && listsAbsent(ifNoneMatch) {
			return engine.IfExists(), checkAbsentAlone(tags)
		}
		return engine.IfNoneMatch(tags...), err
	}
	return engine.Condition{}, nil
}

// listsAbsent reports whether a list of entity tags contains absentTag itself. The result of parseTags
// cannot tell, because it also has a zero for each weak or foreign tag.
func listsAbsent(list []byte) bool {
	for element := range http1.Elements(list) {
		if string(element) == absentTag {
			return true
		}
	}
	return false
}

// checkAbsentAlone returns an error if a write's condition lists a revision besides absentTag, which
// the state machine cannot check in one step.
func checkAbsentAlone(tags []engine.ETag) error {
	if slices.Max(tags) != 0 {
		return badInput("If-Match or If-None-Match", "a write cannot combine %s with other ETags; send only the one that you read", absentTag)
	}
	return nil
}

// parseWeakTags is like parseTags but lets weak tags match, as If-None-Match requires (RFC 9110,
// section 13.1.2).
func parseWeakTags(list []byte) ([]engine.ETag, error) {
	return parseTags(strings.ReplaceAll(string(list), `W/"`, `"`))
}

// parseTags parses a comma-separated list of entity tags. Weak tags and tags that we could not have
// generated are mapped to zero, which never matches a value.
func parseTags(list string) (tags []engine.ETag, err error) {
	rest := list
	for {
		prefix, quoted, _ := strings.Cut(rest, `"`)
		tag, after, ok := strings.Cut(quoted, `"`)
		suffix, next, hasNext := strings.Cut(after, ",")
		prefix = strings.TrimSpace(prefix)
		weak := prefix == "W/"
		hasOtherText := (prefix != "" && !weak) || strings.TrimSpace(suffix) != ""
		if !ok || hasOtherText {
			return nil, fmt.Errorf(
				"If-Match or If-None-Match is %.100q: want * or a comma-separated list of double-quoted entity tags", list)
		}

		rev, err := strconv.ParseUint(tag, 10, 64)
		if err != nil || weak || strconv.FormatUint(rev, 10) != tag {
			rev = 0
		}
		tags = append(tags, engine.ETag(rev))
		if !hasNext {
			return tags, nil
		}
		rest = next
	}
}
