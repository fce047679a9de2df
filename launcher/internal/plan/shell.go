package plan

import (
	"regexp"
	"slices"
	"strings"
)

// Patterns for the parts of a shell command.
const (
	quotedText = `\\(?s:.)|'[^']*'|"(?:[^"\\]|\\(?s:.))*"`
	shellWord  = `(?:[^\s;&|()<>'"\\]|` + quotedText + `)+`
	// shellRest matches arguments and redirections, but no operator that begins another command.
	shellRest = `(?:[^\n;&|'"\\]|[<>]&|` + quotedText + `)*`
)

var (
	plainWord = regexp.MustCompile(`^[\w./:=@%+,-]+$`)
	// simpleCommand has three groups: the assignments, the name of the command, and the rest.
	simpleCommand = regexp.MustCompile(`^((?:\w+=(?:` + shellWord + `)?(?:[ \t]|\\\n)+)*)(` + shellWord + `)(` + shellRest + `)$`)
	// nestedText matches the start of an expansion in which blanks and quotes end no word.
	nestedText = regexp.MustCompile("`" + `|\$\(|\$\{\w*[^\w}]`)
	// literalText matches what the shell does not expand, and double-quoted text as a group, because
	// an apostrophe in it begins no quotation.
	literalText = regexp.MustCompile(`\\.|'[^']*'|("(?:[^"\\]|\\.)*")`)
)

// shellCommands are the builtins and reserved words of a shell that run another command.
var shellCommands = []string{"!", ".", "builtin", "command", "eval", "exec", "source", "time"}

// shellArgs returns the arguments for /bin/sh that run a command. args are appended to the command,
// unless it uses "$@" itself.
//
// If the command only starts one program, that program replaces the shell. It then has the process id
// and the exit status that dengine-up reports, and the kernel kills it together with dengine-up.
func shellArgs(command string, args []string) []string {
	command = strings.TrimSpace(command)
	placesArgs := strings.Contains(literalText.ReplaceAllString(command, "$1"), "$@")
	if len(args) > 0 && !placesArgs {
		command = strings.TrimSuffix(command, ";") + ` "$@"`
	}
	return append([]string{"-c", withExec(command), "sh"}, args...)
}

// withExec inserts exec before the program's name if a command certainly starts only one program.
// It returns any other command unchanged.
func withExec(command string) string {
	parts := simpleCommand.FindStringSubmatch(command)
	if parts == nil {
		return command
	}
	assignments, name, rest := parts[1], parts[2], parts[3]
	isUnclear := nestedText.MatchString(assignments) || strings.Contains(name, "=")
	if isUnclear || slices.Contains(shellCommands, name) {
		return command
	}
	return assignments + "exec " + name + rest
}

// QuoteShell quotes words for a shell where necessary, and joins them.
func QuoteShell(words ...string) string {
	quoted := slices.Clone(words)
	for i, w := range words {
		if !plainWord.MatchString(w) {
			quoted[i] = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
		}
	}
	return strings.Join(quoted, " ")
}
