package settings

import (
	"slices"

	"github.com/urfave/cli/v2"
)

// VerbCommand is a key in cli.App.Metadata. Its value names a command whose first operand is a verb,
// as in "kv put".
const VerbCommand = "verb-command"

// A Lookalike is a word that was parsed as an option, but that would look no different if a script had
// passed it as an operand, as in: kv put KEY "$value".
type Lookalike struct {
	Word     string
	Flag     string // the flag's name, or "" if Word is --
	Position int    // the number of operands before it, not counting a verb
}

type lookalikesKey struct{}

// Lookalikes returns those of a command started by Run. A command whose operands are arbitrary text
// must refuse a line that is also valid with one of them as an operand.
func Lookalikes(c *cli.Context) []Lookalike {
	found, _ := c.Context.Value(lookalikesKey{}).([]Lookalike)
	return found
}

// lookalikes returns the words after the subcommand and its verb that could be operands.
func (l *commandLine) lookalikes() (found []Lookalike) {
	separator := slices.Index(l.operands, "--")
	if separator >= 0 && separator < len(l.operands)-1 {
		return nil // the caller has said where the operands are
	}

	for _, f := range l.flags {
		// Had a flag with a separate value been an operand, so would the value, unless it is a flag too.
		standsAlone := len(f.words) == 1 || l.isFlag(f.words[1])
		if position := f.position - l.verbCount(); f.afterCommand && position >= 0 && standsAlone {
			found = append(found, Lookalike{f.words[0], f.name, position})
		}
	}
	if separator >= 0 {
		found = append(found, Lookalike{"--", "", separator - l.verbCount()})
	}
	return found
}

// doubtfulHelp returns the help flag if it could be an operand, and "" otherwise. We give the benefit
// of the doubt only to the usual ways of asking for help: "COMMAND -h" and a final --help before any
// operand, as in "kv put --help".
func (l *commandLine) doubtfulHelp() string {
	if l.cmd == nil || (l.cmd.ArgsUsage == "" && l.verbCount() == 0) {
		return ""
	}

	for i, f := range l.flags {
		if !f.isHelp() || !f.afterCommand || f.position < l.verbCount() {
			continue
		}

		alone := len(l.flags) == 1 && len(l.operands) == 0
		final := i == len(l.flags)-1 && len(l.operands) == l.verbCount() && f.words[0] == "--help"
		if !alone && !final {
			return f.words[0]
		}
	}
	return ""
}

// verbCount returns 1 if the subcommand's first operand is a verb, and 0 otherwise.
func (l *commandLine) verbCount() int {
	if l.cmd != nil && l.app.Metadata[VerbCommand] == l.cmd.Name {
		return 1
	}
	return 0
}

// isFlag reports whether word is one of the subcommand's flags.
func (l *commandLine) isFlag(word string) bool {
	return l.cmd != nil && len(word) > 1 && word[0] == '-' && lookupFlag(flagName(word), l.cmd.Flags) != nil
}
