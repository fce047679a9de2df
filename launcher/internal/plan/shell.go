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

	// shellArgsPattern matches arguments and redirections, but not operators that start another
	// command.
	shellArgsPattern = `(?:[^\n;&|'"\\]|[<>]&|` + quotedText + `)*`
)

var (
	plainWord = regexp.MustCompile(`^[\w./:=@%+,-]+$`)

	// simpleCommand captures a command's variable assignments, name and arguments.
	simpleCommand = regexp.MustCompile(`^((?:\w+=(?:` + shellWord + `)?(?:[ \t]|\\\n)+)*)(` + shellWord + `)(` + shellArgsPattern + `)$`)

	// nestedExpansion matches the start of an expansion that may contain spaces or quotes, such as
	// $(...).
	nestedExpansion = regexp.MustCompile("`" + `|\$\(|\$\{\w*[^\w}]`)

	// literalText matches escaped and single-quoted text, which the shell does not expand. It also
	// captures double-quoted strings, so that an apostrophe inside one is not mistaken for a quote.
	literalText = regexp.MustCompile(`\\.|'[^']*'|("(?:[^"\\]|\\.)*")`)
)

// shellBuiltins lists the builtins and reserved words that run another command.
var shellBuiltins = []string{"!", ".", "builtin", "command", "eval", "exec", "source", "time"}

// shellArgs returns the /bin/sh arguments to run command. It appends args to the command unless the
// command already uses "$@".
//
// A command that starts a single program is run with exec. That way, dengine-up reports the
// program's own PID and exit status, and the kernel kills the program if dengine-up dies.
func shellArgs(command string, args []string) []string {
	command = strings.TrimSpace(command)
	usesArgs := strings.Contains(literalText.ReplaceAllString(command, "$1"), "$@")
	if len(args) > 0 && !usesArgs {
		command = strings.TrimSuffix(command, ";") + ` "$@"`
	}
	return append([]string{"-c", withExec(command), "sh"}, args...)
}

// withExec inserts exec before the program name if command is known to start exactly one program.
// Otherwise, it returns command unchanged.
func withExec(command string) string {
	parts := simpleCommand.FindStringSubmatch(command)
	if parts == nil {
		return command
	}

	assignments, name, rest := parts[1], parts[2], parts[3]
	ambiguous := nestedExpansion.MatchString(assignments) || strings.Contains(name, "=")
	if ambiguous || slices.Contains(shellBuiltins, name) {
		return command
	}
	return assignments + "exec " + name + rest
}

// QuoteShell joins words into a shell command line, quoting them where necessary.
func QuoteShell(words ...string) string {
	quoted := slices.Clone(words)
	for i, w := range words {
		if !plainWord.MatchString(w) {
			quoted[i] = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
		}
	}
	return strings.Join(quoted, " ")
}
