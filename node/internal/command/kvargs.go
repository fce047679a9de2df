package command

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/dengine/dengine/internal/program/settings"
	"github.com/dengine/dengine/internal/program/terminal"
	"github.com/urfave/cli/v2"
)

// A kvVerb describes what one form of the kv command accepts.
type kvVerb struct {
	writes                   bool
	minOperands, maxOperands int
	flags                    []string // the verb-specific flags that apply
}

var (
	listFlags  = []string{"start", "end", "reverse", "keys-only", "count", "json", "consistency"}
	watchFlags = []string{"json", "exec", "max-staleness"}
)

// kvVerbs is keyed by verb. A verb has a second entry if --prefix takes the place of its operand.
var kvVerbs = map[string]kvVerb{
	"get":             {false, 1, 1, []string{"etag", "consistency"}},
	"put":             {true, 1, 2, []string{"ttl", "if-absent", "if-match", "if-locked"}},
	"add":             {true, 1, 2, []string{"ttl", "if-locked"}},
	"delete":          {true, 1, 1, []string{"if-match", "if-locked"}},
	"delete --prefix": {true, 0, 0, []string{"prefix", "all"}},
	"list":            {false, 0, 1, listFlags},
	"list --prefix":   {false, 0, 0, append([]string{"prefix"}, listFlags...)},
	"watch":           {false, 1, 1, watchFlags},
	"watch --prefix":  {false, 0, 0, append([]string{"prefix"}, watchFlags...)},
	"txn":             {true, 0, 0, nil},
	"import":          {true, 0, 1, []string{"prefix", "overwrite"}},
}

var errKVUsage = errors.New("usage: dengine-node kv get KEY | put KEY [VALUE] | add KEY [N] | delete KEY | " +
	"delete --prefix PREFIX | list [PREFIX] | watch KEY | watch --prefix PREFIX | txn | import [FILE]")

// singleValue is a string flag that cannot be repeated. Package cli would silently use the last value.
type singleValue struct {
	value string
	set   bool
}

func (v *singleValue) String() string { return v.value }

func (v *singleValue) Set(value string) error {
	if v.set {
		return errors.New("it can only be specified once")
	}
	*v = singleValue{value: value, set: true}
	return nil
}

// kvArgs is a parsed kv command line.
type kvArgs struct {
	verb     string // a key in kvVerbs
	operands []string
	flags    []string // the names of the flags that are set

	// doubt is set for a line such as "put --if-absent KEY", whose option could be the key. Only a value
	// on stdin settles that, so put must fail with this error if there is none.
	doubt error
}

// parseKVArgs returns the command's arguments. It fails if they are invalid, or if one of the options
// could be a key or a value.
func parseKVArgs(c *cli.Context) (kvArgs, error) {
	words := c.Args().Slice()
	if i := slices.Index(words, "--"); i >= 0 { // package cli does not strip a -- that follows an operand
		words = slices.Delete(words, i, i+1)
	}
	if len(words) == 0 {
		return kvArgs{}, errKVUsage
	}

	args, err := newKVArgs(words[0], words[1:], c.LocalFlagNames())
	if err != nil {
		return kvArgs{}, err
	}

	for _, option := range settings.Lookalikes(c) {
		if !args.couldBeOperand(words[0], option) {
			continue
		}

		err := ambiguityError(words[0], option.Word)
		if args.verb != "put" || option.Position > 0 || terminal.Is(os.Stdin) {
			return kvArgs{}, err
		}
		args.doubt = err
	}
	return args, nil
}

// newKVArgs finds the form of verb that flags select, and checks that it accepts them and the operands.
func newKVArgs(verb string, operands, flags []string) (kvArgs, error) {
	if _, ok := kvVerbs[verb+" --prefix"]; ok && slices.Contains(flags, "prefix") {
		verb += " --prefix"
	}
	accepted, ok := kvVerbs[verb]
	if !ok {
		verbs := slices.DeleteFunc(slices.Sorted(maps.Keys(kvVerbs)), func(v string) bool { return strings.Contains(v, " ") })
		return kvArgs{}, fmt.Errorf("unknown kv command %q; %s", verb, settings.DidYouMean(verb, verbs, errKVUsage.Error()))
	}
	if len(operands) < accepted.minOperands || len(operands) > accepted.maxOperands {
		return kvArgs{}, errKVUsage
	}

	for _, flag := range flags {
		var verbs []string
		for _, name := range slices.Sorted(maps.Keys(kvVerbs)) {
			if slices.Contains(kvVerbs[name].flags, flag) {
				verbs = append(verbs, name)
			}
		}
		if len(verbs) > 0 && !slices.Contains(verbs, verb) {
			return kvArgs{}, fmt.Errorf("--%s does not apply to kv %s, only to kv %s", flag, verb, strings.Join(verbs, ", kv "))
		}
	}
	return kvArgs{verb: verb, operands: operands, flags: flags}, nil
}

// couldBeOperand reports whether the line would also make sense with option as an operand of verb.
func (a kvArgs) couldBeOperand(verb string, option settings.Lookalike) bool {
	switch {
	case verb == "list" && (option.Word == "--json" || option.Word == "--count"):
		return false // the usual ways to export and count every key, whose output is not a list of keys
	case verb == "import":
		return false // without the operand, it fails unless there is a backup on stdin
	case verb == "add" && option.Position == 0 && len(a.operands) == 1:
		_, err := strconv.ParseInt(a.operands[0], 10, 64)
		return err == nil
	}

	operands := slices.Insert(slices.Clone(a.operands), option.Position, option.Word)
	flags := slices.DeleteFunc(slices.Clone(a.flags), func(name string) bool { return name == option.Flag })
	_, err := newKVArgs(verb, operands, flags)
	return err == nil
}

// ambiguityError explains how to make it clear what word is.
func ambiguityError(verb, word string) error {
	asOption := fmt.Sprintf("move it in front of %q", verb)
	if word == "--" {
		asOption = "omit it"
	} else if strings.Contains(word, "=") {
		asOption = "replace the = with a space"
	}
	return fmt.Errorf("%q could be an option or an argument here; if it is an option, %s, and otherwise put -- before it", word, asOption)
}
