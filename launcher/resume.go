package launcher

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"

	"github.com/dengine/dengine/launcher/internal/clusterdir"
	"github.com/dengine/dengine/launcher/internal/plan"
)

// redacted replaces the words of a saved command that could be secrets.
const redacted = "…"

var (
	wordPattern = regexp.MustCompile(`\S+`)

	// syntaxPattern matches flag names, relative paths, variables, placeholders and common verbs.
	syntaxPattern = regexp.MustCompile(`^(--[a-z-]+|\./[\w./-]+|\$[A-Z_]+|\{[a-z]+\}|&&|cd|exec|run|start)$`)
)

// lastRun returns the record of this run that the next one is checked against.
func (c Config) lastRun() clusterdir.LastRun {
	run := clusterdir.LastRun{Command: redact(c.NodeCommand), PrimaryPath: c.PrimaryPath, TLS: c.TLS}
	run.WorkDir, _ = os.Getwd() // only used in messages
	run.TokensFile, _ = c.nodeSetting("tokens")
	run.ConfigFile, _ = c.nodeSetting("config")
	return run
}

// redact hides every word of a shell command that is not a file, a program or plain syntax.
func redact(command string) string {
	return wordPattern.ReplaceAllStringFunc(command, func(word string) string {
		_, fileErr := os.Stat(word)
		_, programErr := exec.LookPath(word)
		if fileErr == nil || programErr == nil || syntaxPattern.MatchString(word) {
			return word
		}
		return redacted
	})
}

// omittedFlags finds the options of the last run that c neither sets nor explicitly turns off. It
// returns the flags that would restore them, and the flags that would turn them off.
func (c Config) omittedFlags(last clusterdir.LastRun) (restore, drop []string) {
	if _, explicit := lookupFlag(c.Args, "node-cmd"); last.Command != "" && c.NodeCommand == "" && !explicit {
		restore = append(restore, "--node-cmd", last.Command)
		drop = append(drop, "--node-cmd=")
		if last.PrimaryPath != "" {
			restore = append(restore, "--primary-path", last.PrimaryPath)
		}
	}

	if _, explicit := lookupFlag(c.Args, "tls"); last.TLS && !c.TLS && !explicit {
		restore = append(restore, "--tls")
		drop = append(drop, "--tls=false")
	}

	for _, file := range []struct{ setting, path string }{{"tokens", last.TokensFile}, {"config", last.ConfigFile}} {
		if _, explicit := c.nodeSetting(file.setting); file.path != "" && !explicit {
			flag := "--node-arg=--" + file.setting + "="
			restore = append(restore, flag+file.path)
			drop = append(drop, flag)
		}
	}
	return restore, drop
}

// checkResume returns an error if c omits an option that determines what serves the data in dir or
// who may access it. The saved options are only suggested, because the directory may be someone else's.
func (c Config) checkResume(dir string) error {
	last := clusterdir.ReadLastRun(dir)
	restore, drop := c.omittedFlags(last)
	if len(restore) == 0 {
		return nil
	}

	command := c.commandWithout() + " " + plan.QuoteShell(restore...)
	if strings.Contains(command, redacted) {
		command += "\nFill in each " + redacted + " first; those words were not saved because they could be secrets."
	}
	return fmt.Errorf("the cluster in %s was last started from %s with options that are now missing; resume it with:\n  %s\n"+
		"To drop those options on purpose, add: %s", dir, last.WorkDir, command, plan.QuoteShell(drop...))
}

// startCommand returns a shell command that starts the selected cluster.
func (c Config) startCommand() string {
	if c.DataDir == "" {
		return c.commandLine(c.flags())
	}
	restore, _ := c.omittedFlags(clusterdir.ReadLastRun(c.DataDir))
	return c.commandLine(append(c.flags(), restore...))
}
