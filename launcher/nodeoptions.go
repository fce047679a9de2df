package launcher

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/files/tomlfile"
	"github.com/dengine/dengine/internal/program/precedence"
	"github.com/dengine/dengine/internal/security/access"
	"go.uber.org/zap"
)

// nodeEnvPrefix is the prefix of the nodes' environment variables.
const nodeEnvPrefix = "DENGINE"

// nodeOptions holds the options that determine what serves a cluster's data and who may access it.
// Its methods work out which settings the nodes will end up with.
type nodeOptions struct {
	command     string   // Config.NodeCommand
	args        []string // Config.NodeArgs
	primaryPath string
	tls         bool
}

// passed returns the settings that we pass to the nodes: their arguments and our environment.
func (n nodeOptions) passed() precedence.Sources {
	return precedence.Sources{
		LookupFlag: func(name string) (string, bool) { return lookupFlag(n.args, name) },
		LookupEnv:  os.LookupEnv,
		EnvPrefix:  nodeEnvPrefix,
	}
}

// inferred returns the settings that appear in the command and the config file. They are a guess,
// because the command's flags may belong to a wrapper, and because we split it at every space.
func (n nodeOptions) inferred() precedence.Sources {
	words := strings.Fields(strings.NewReplacer(`"`, "", "'", "").Replace(n.command))
	s := precedence.Sources{
		LookupFlag: func(name string) (string, bool) {
			value, ok := lookupFlag(words, name)
			return os.ExpandEnv(value), ok
		},
		LookupEnv: func(variable string) (string, bool) {
			value, ok := lookupAssignment(words, variable)
			return os.ExpandEnv(value), ok
		},
		EnvPrefix: nodeEnvPrefix,
	}

	path := s.ConfigFile()
	if _, origin := n.passed().Lookup(precedence.ConfigFlag); origin != precedence.Default {
		path = n.passed().ConfigFile()
	}
	if isRegularFile(path) {
		s.File, _ = tomlfile.Read(path) // the nodes report any error
	}
	return s
}

// setting returns the nodes' value of a string setting, or "" if there is none. It reports whether
// we pass that value to them, as opposed to having inferred it.
func (n nodeOptions) setting(name string) (value string, isPassed bool) {
	if value, origin := lookupString(n.passed(), name); origin != precedence.Default {
		return value, true
	}
	value, _ = lookupString(n.inferred(), name)
	return value, false
}

// tokensFile returns the path of the nodes' tokens file, or "" if it is not known.
func (n nodeOptions) tokensFile() string {
	path, isPassed := n.setting("tokens")
	if isPassed {
		return path
	}

	// The command may run in another directory, or run a program whose tokens are not ours.
	if n.primaryPath != "" || !isRegularFile(path) {
		return ""
	}
	if _, err := access.Open(path, time.Now, zap.NewNop()); err != nil {
		return ""
	}
	return path
}

// hasStaticTokens reports whether the nodes read their tokens file only at startup.
func (n nodeOptions) hasStaticTokens() bool {
	value, origin := n.passed().Lookup("static-tokens")
	if origin == precedence.Default {
		value, origin = n.inferred().Lookup("static-tokens")
	}

	// A flag without a value is true, but lookupFlag returns the next argument for it.
	isSet, err := strconv.ParseBool(fmt.Sprint(value))
	return isSet || (err != nil && origin == precedence.Flag)
}

// isRegularFile reports whether path is a regular file or a link to one. Reading anything else, such
// as a pipe or a terminal, could block or consume a node's input.
func isRegularFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}

// lookupString is like s.Lookup but returns "" for a value that is not a string.
func lookupString(s precedence.Sources, name string) (string, precedence.Origin) {
	value, origin := s.Lookup(name)
	text, _ := value.(string)
	return text, origin
}

// lookupFlag returns the value of the last occurrence of flag in args, and reports whether there is one.
func lookupFlag(args []string, flag string) (value string, ok bool) {
	for i, arg := range slices.Backward(args) {
		name, value, hasValue := strings.Cut(arg, "=")
		if name != "--"+flag && name != "-"+flag {
			continue
		}
		if !hasValue && i+1 < len(args) {
			return args[i+1], true
		}
		return value, true
	}
	return "", false
}

// lookupAssignment is like lookupFlag but looks for a word of the form VARIABLE=VALUE.
func lookupAssignment(words []string, variable string) (value string, ok bool) {
	for _, word := range slices.Backward(words) {
		if value, ok := strings.CutPrefix(word, variable+"="); ok {
			return value, true
		}
	}
	return "", false
}
