package e2e

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/program/settings"
	"github.com/dengine/dengine/test/harness"
)

// tabScripts maps each shell to a script that presses Tab at the end of the command line in its
// arguments. It prints the candidates, and copies everything that the program prints to stderr.
var tabScripts = map[string]string{
	"bash": `source <("$1" completion bash)
		eval "$1"'() { command "$FUNCNAME" "$@" 2>&1 | tee -a output; }'
		COMP_WORDS=("$@") COMP_CWORD=$(($# - 1))
		"_$1"
		echo "${COMPREPLY[@]}"
		touch output && cat output >&2`,
	"zsh": `compdef() { :; }
		_files() { :; }
		compadd() { shift; echo ${(M)@:#$words[CURRENT]*}; }
		source <("$1" completion zsh)
		eval "$1"'() { command "$0" "$@" 2>&1 | tee -a output; }'
		words=("$@") CURRENT=$#
		"_$1"
		touch output && cat output >&2`,
}

// forEachShell runs test for each shell whose completion script runs the program. The script for
// fish is a static list.
func forEachShell(t *testing.T, test func(t *testing.T, shell string)) {
	t.Helper()
	for shell := range tabScripts {
		t.Run(shell, func(t *testing.T) {
			t.Parallel()
			if _, err := harness.LookPath(shell); err != nil {
				harness.Skip(t, err)
			}
			test(t, shell)
		})
	}
}

// pressTab completes the last word of line, which is empty if line ends with a space. It returns the
// candidates and the program's own output.
func pressTab(t *testing.T, shell, line string, env ...string) (candidates, programOutput string) {
	t.Helper()
	var stdout, stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), shell, append([]string{"-c", tabScripts[shell], shell}, strings.Split(line, " ")...)...)
	cmd.Dir = t.TempDir()
	cmd.Env = slices.Concat(harness.CleanEnv(cmd.Dir), env, []string{"PATH=" + harness.Programs(t) + ":" + os.Getenv("PATH")})
	cmd.Stdout, cmd.Stderr = &stdout, &stderr

	if err := cmd.Run(); err != nil {
		t.Fatalf("completing %q: %v\n%s", line, err, &stderr)
	}
	return strings.TrimSpace(stdout.String()), stderr.String()
}

func TestShellCompletesCommandsAndFlags(t *testing.T) {
	t.Parallel()
	forEachShell(t, func(t *testing.T, shell string) {
		for line, want := range map[string]string{
			"dengine-node mem":         "members",
			"dengine-node backup --o":  "--out",
			"dengine-node --raft-l":    "--raft-listen",
			"dengine-lb --hold-t":      "--hold-timeout",
			"dengine-up restart":       "restart",
			"dengine-up logs n1 --fol": "--follow",
		} {
			if got, _ := pressTab(t, shell, line); got != want {
				t.Errorf("completion for %q = %q, want %q", line, got, want)
			}
		}
	})
}

// A command that is executed prints a result or an error, whereas completion only prints the names of
// commands and flags.
func TestCompletionExecutesNoCommand(t *testing.T) {
	t.Parallel()
	forEachShell(t, func(t *testing.T, shell string) {
		for _, program := range []string{"dengine-node", "dengine-lb", "dengine-up"} {
			commands := describe(t, program).Commands
			isName := func(word string) bool {
				return strings.HasPrefix(word, "-") || slices.ContainsFunc(commands, func(c settings.CommandDoc) bool { return c.Name == word })
			}

			starts := []string{program}
			for _, c := range commands {
				starts = append(starts, program+" "+c.Name)
			}
			for _, start := range starts {
				for _, rest := range []string{" ", " --", " -- ", " x -- y -"} {
					// If the balancer is executed, the invalid log level makes it exit.
					_, out := pressTab(t, shell, start+rest, "DENGINE_LB_LOG_LEVEL=invalid")
					if other := slices.DeleteFunc(strings.Fields(out), isName); len(other) > 0 {
						t.Errorf("completing %q executed the command, which printed:\n%s", start+rest, out)
					}
				}
			}
		}
	})
}

// These commands print nothing if they succeed.
func TestCompletionChangesNoData(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Nodes: 1})
	c.Put("offset", "42")

	forEachShell(t, func(t *testing.T, shell string) {
		for _, line := range []string{
			"dengine-node kv put offset 0 ",
			"dengine-node kv put offset -- ",
			"dengine-node lock migrate -- sh -c dengine-node\tkv\tput\toffset\t0 ", // the tabs keep the script in one word
		} {
			pressTab(t, shell, line, "DENGINE_URL="+c.Frontend)
			if got := c.Items(c.Nodes[0], "")["offset"].Value; got != "42" {
				t.Fatalf("value after completing %q = %q, want 42", line, got)
			}
		}
	})
}
