package settings

import (
	"fmt"
	"strings"
)

// DidYouMean returns a question that suggests the name that word is a typo for or the start of. If
// no name is close, it returns fallback, because a wrong guess could be a destructive command.
func DidYouMean(word string, names []string, fallback string) string {
	if name := closest(word, names); name != "" {
		return fmt.Sprintf("did you mean %s?", name)
	}
	return fallback
}

// closest returns the only name that starts with word, or else the nearest one that is a typo away,
// or two for a long word. It returns "" if there is none.
func closest(word string, names []string) string {
	word = normalise(word)
	if len(word) < 3 {
		return ""
	}

	var completions []string
	for _, name := range names {
		if strings.HasPrefix(normalise(name), word) {
			completions = append(completions, name)
		}
	}
	if len(completions) == 1 && len(word) >= 4 {
		return completions[0]
	}

	limit := 1
	if len(word) >= 9 {
		limit = 2
	}
	best := ""
	for _, name := range names {
		// A different first letter usually means a different word, as in "top" and "stop".
		if d := countTypos(word, normalise(name)); d <= limit && strings.HasPrefix(normalise(name), word[:1]) {
			best, limit = name, d-1
		}
	}
	return best
}

// normalise removes the differences in case and punctuation between spellings of a name.
func normalise(name string) string {
	return strings.ToLower(strings.NewReplacer("-", "", "_", "").Replace(name))
}

// countTypos returns the number of missing, extra, wrong and swapped letters in word, compared with
// name. This is the optimal string alignment distance, except that a wrong or extra letter counts twice
// in a short word, where it usually makes a different word, as in "show" and "slow", or "addr" and "add".
func countTypos(word, name string) int {
	wrongLetter := 1
	if len(word) < 5 {
		wrongLetter = 2
	}

	d := make([][]int, len(word)+1) // d[i][j] compares word[:i] with name[:j]
	for i := range d {
		d[i] = make([]int, len(name)+1)
		for j := range d[i] {
			switch {
			case i == 0 || j == 0:
				d[i][j] = i*wrongLetter + j
			case word[i-1] == name[j-1]:
				d[i][j] = d[i-1][j-1]
			default:
				d[i][j] = min(d[i-1][j]+wrongLetter, d[i][j-1]+1, d[i-1][j-1]+wrongLetter)
			}

			swapped := i > 1 && j > 1 && word[i-1] == name[j-2] && word[i-2] == name[j-1]
			if swapped {
				d[i][j] = min(d[i][j], d[i-2][j-2]+1)
			}
		}
	}
	return d[len(word)][len(name)]
}
