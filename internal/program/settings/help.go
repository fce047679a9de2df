package settings

import (
	"slices"
	"strings"
	"sync"

	"github.com/urfave/cli/v2"
)

// CommandDoc documents a program or one of its commands.
type CommandDoc struct {
	Name, Summary, UsageText, ArgsUsage, Description string
	Flags                                            []FlagDoc
	Commands                                         []CommandDoc
}

// FlagDoc documents a flag.
type FlagDoc struct {
	Names, EnvVars                         []string
	Placeholder, Summary, Details, Default string
}

func describe(c *cli.Command) CommandDoc {
	doc := CommandDoc{Name: c.Name, Summary: c.Usage, UsageText: c.UsageText, ArgsUsage: c.ArgsUsage, Description: c.Description}
	for _, f := range c.VisibleFlags() {
		doc.Flags = append(doc.Flags, describeFlag(f))
	}
	for _, sub := range c.VisibleCommands() {
		doc.Commands = append(doc.Commands, describe(sub))
	}
	return doc
}

func describeFlag(flag cli.Flag) FlagDoc {
	f := flag.(cli.DocGenerationFlag)
	summary, details, _ := strings.Cut(f.GetUsage(), "\n")
	doc := FlagDoc{
		Names: f.Names(), EnvVars: f.GetEnvVars(), Default: strings.Trim(f.GetDefaultText(), `"`),
		Summary: strings.ReplaceAll(summary, "`", ""), Details: details,
	}

	if parts := strings.Split(summary, "`"); len(parts) > 2 {
		doc.Placeholder = parts[1]
	} else if !isBool(f) {
		doc.Placeholder = "VALUE"
	}
	return doc
}

// useShortHelp replaces package cli's format for flags, which shows zero defaults and gives boolean
// settings a value. It is not an init function because importing package node must not affect an
// application's own use of package cli.
var useShortHelp = sync.OnceFunc(func() { cli.FlagStringer = helpLine })

// helpLine returns a flag's line in --help.
func helpLine(f cli.Flag) string {
	doc := describeFlag(f)
	var names []string
	for _, name := range doc.Names {
		names = append(names, strings.Repeat("-", min(len(name), 2))+name)
	}

	line := strings.TrimSpace(strings.Join(names, ", ")+" "+doc.Placeholder) + "\t" + doc.Summary
	if !slices.Contains([]string{"", "[]", "false", "0", "0s", "0B"}, doc.Default) {
		line += " (default: " + doc.Default + ")"
	}
	return line
}
