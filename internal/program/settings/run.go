package settings

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
)

// Run runs app with the command line args. It never exits the process, leaving main to print any
// error. shared lists the top-level flags that may also be used with subcommands.
//
// Only the first line of a flag's Usage appears in --help, with the backquoted word as the value's
// placeholder. Any further lines are only shown in the man page and the reference.
func Run(ctx context.Context, app *cli.App, args []string, shared ...string) error {
	useShortHelp()
	app.HideHelpCommand = true
	app.EnableBashCompletion = len(args) > 0
	app.Commands = append(app.Commands, documentation(app)...)

	app.ExitErrHandler = func(*cli.Context, error) {}
	app.OnUsageError = func(_ *cli.Context, err error, _ bool) error {
		return fmt.Errorf("%w; %s", err, seeHelp(app, nil))
	}
	for _, c := range app.Commands {
		c.HideHelpCommand = true
		c.OnUsageError = func(_ *cli.Context, err error, _ bool) error {
			return fmt.Errorf("%w; %s", err, seeHelp(app, c))
		}
	}

	if !slices.Contains(args, askCompletions) { // don't validate a command line that is still being typed
		var err error
		if args, err = Hoist(args, app, shared...); err != nil {
			return err
		}
	}
	return app.RunContext(ctx, args)
}

// Hoist reorders args into the form that package cli expects: top-level flags, the subcommand, its
// flags, and finally the operands. Package cli stops parsing flags at the first operand, but users
// expect "logs n1 -f", "kill leader --port-offset 100" and "-f logs n1" to work.
//
// Using a top-level flag with a subcommand is an error, since it would be ignored, unless the flag
// is listed in shared. If both define a flag with the same name, the subcommand's takes precedence.
//
// Hoist also reports three mistakes that package cli accepts or explains poorly: an invalid
// duration, an operand such as -5, and a separate value after a boolean flag, as in "--tcp false".
func Hoist(args []string, app *cli.App, shared ...string) ([]string, error) {
	if len(args) == 0 {
		return args, nil
	}
	var ofProgram, ofCommand, operands []string
	var flags []typedFlag
	var cmd *cli.Command
	for i := 1; i < len(args); i++ {
		arg := args[i]
		if arg == "--" {
			operands = append(operands, args[i:]...)
			break
		}
		if !strings.HasPrefix(arg, "-") || arg == "-" {
			isFirstWord := cmd == nil && len(operands) == 0
			if named := app.Command(arg); isFirstWord && named != nil {
				cmd = named
			} else {
				operands = append(operands, arg)
			}
			continue
		}
		words := []string{arg}
		name, _, hasValue := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		flag := lookup(name, app.Flags)
		if flag == nil {
			flag = commandFlag(name, cmd, app.Commands)
		}
		if flag != nil && !hasValue && i+1 < len(args) {
			if !isBool(flag) {
				i++
				words = append(words, args[i])
			} else if looksBoolean(args[i+1], cmd) {
				return nil, fmt.Errorf("%s does not take a separate value; use %[1]s or %[1]s=false, or put -- before %q if it is an argument", arg, args[i+1])
			}
		}
		isShort := !strings.HasPrefix(arg, "--") && !slices.Contains(cli.HelpFlag.Names(), name)
		if flag == nil && isShort && cmd != nil && len(operands) > 0 {
			return nil, fmt.Errorf("unknown flag %s for %q; put -- before arguments that start with a dash; %s", arg, cmd.Name, seeHelp(app, cmd))
		}
		if err := checkDuration(flag, words); err != nil {
			return nil, fmt.Errorf("--%s %w; %s", name, err, seeHelp(app, cmd))
		}
		flags = append(flags, typedFlag{name, words})
	}
	for _, f := range flags {
		commandHasIt := cmd != nil && lookup(f.name, cmd.Flags) != nil
		switch {
		case commandHasIt || lookup(f.name, app.Flags) == nil:
			ofCommand = append(ofCommand, f.words...)
		case cmd == nil || slices.Contains(shared, f.name):
			ofProgram = append(ofProgram, f.words...)
		default:
			return nil, fmt.Errorf("--%s does not apply to %q; see %s --help", f.name, cmd.Name, app.Name)
		}
	}
	if cmd != nil {
		ofProgram = append(ofProgram, cmd.Name)
	}
	wantsHelp := slices.ContainsFunc(flags, func(f typedFlag) bool { return slices.Contains(cli.HelpFlag.Names(), f.name) })
	if wantsHelp {
		operands = nil // package cli would take "put" in "kv put --help" for an unknown help topic
	}
	return slices.Concat(args[:1], ofProgram, ofCommand, operands), nil
}

// seeHelp returns a hint that refers the user to cmd's help, or to the top-level help if cmd is
// nil.
func seeHelp(app *cli.App, cmd *cli.Command) string {
	if cmd == nil {
		return "see " + app.Name + " --help"
	}
	return "see " + app.Name + " " + cmd.Name + " --help"
}

// looksBoolean reports whether word, which follows a boolean flag, was probably meant as its value.
// A command's operands can be arbitrary data, as in "kv add n --if-locked 1", so only true and
// false count there.
func looksBoolean(word string, cmd *cli.Command) bool {
	switch strings.ToLower(word) {
	case "true", "false":
		return true
	case "yes", "no", "on", "off", "1", "0":
		return cmd == nil
	}
	return false
}

// checkDuration returns an error if flag is a duration flag and its value in words is invalid.
func checkDuration(flag cli.Flag, words []string) error {
	_, value, hasValue := strings.Cut(strings.Join(words, "="), "=")
	if _, isDuration := flag.(*cli.DurationFlag); !isDuration || !hasValue {
		return nil
	}
	return Duration(new(time.Duration)).Set(value)
}

// A flagArg is one occurrence of a flag on the command line. It spans two words if the value is a
// separate argument.
type typedFlag struct {
	name  string
	words []string
}

// commandFlag looks up one of cmd's flags by name. If cmd is nil because the subcommand has not
// been seen yet, it searches all subcommands.
func commandFlag(name string, cmd *cli.Command, all []*cli.Command) cli.Flag {
	if cmd != nil {
		return lookup(name, cmd.Flags)
	}
	for _, c := range all {
		if f := lookup(name, c.Flags); f != nil {
			return f
		}
	}
	return nil
}

func lookup(name string, flags []cli.Flag) cli.Flag {
	for _, f := range flags {
		if slices.Contains(f.Names(), name) {
			return f
		}
	}
	return nil
}

func isBool(f cli.Flag) bool {
	if g, ok := f.(*cli.GenericFlag); ok {
		return isBoolValue(g.Value)
	}
	_, ok := f.(*cli.BoolFlag)
	return ok
}
