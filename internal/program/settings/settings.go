// Package settings reads a program's settings from flags, environment variables and a TOML file, in
// this order of precedence. A setting without any of them has its default.
//
// The name of a setting is the name of its flag, such as "raft-listen". The names of the
// environment variable (DENGINE_RAFT_LISTEN) and of the key in the file (raft_listen) are derived
// from it.
package settings

import (
	"flag"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"
	"github.com/urfave/cli/v2"
)

// ConfigFlag is the flag that names the TOML file.
const ConfigFlag = "config"

// Setting is one setting of a program.
type Setting struct {
	Name        string
	Category    string     // heading in --help
	Usage       string     // see [Run] for the format
	DefaultText string     // if set, shown instead of the default value
	Value       flag.Value // parses and formats the value; see String, Int, List and so on
	// IsForeign means that a program which embeds a node has defined the setting. Its value may be a
	// secret, so Print leaves it out.
	IsForeign bool
}

// Set holds all settings of a program.
type Set struct {
	list   []*entry
	file   string
	prefix string
}

type entry struct {
	Setting
	origin string // source of the current value: default, flag, an environment variable, or the name of the file
}

// Set sets the value from a flag. Package cli calls Set for each flag on the command line.
func (e *entry) Set(s string) error { return e.set("flag", []string{s}) }

// set sets the values of a source. They replace those of all other sources.
func (e *entry) set(origin string, values []string) error {
	if l, ok := e.Value.(resetter); ok && e.origin != origin {
		l.Reset()
	}
	e.origin = origin
	for _, v := range values {
		if err := e.Value.Set(v); err != nil {
			return err
		}
	}
	return nil
}

func (e *entry) String() string {
	if e.Value == nil { // package flag calls String on a zero entry
		return ""
	}
	return e.Value.String()
}

// IsBoolFlag reports whether the flag needs no value: --check is --check=true.
func (e *entry) IsBoolFlag() bool { return isBoolValue(e.Value) }

func isBoolValue(v any) bool {
	b, ok := v.(interface{ IsBoolFlag() bool })
	return ok && b.IsBoolFlag()
}

// IsDefault reports whether no source has set the setting with this name.
func (s *Set) IsDefault(name string) bool { return s.named(name).origin == "default" }

// Value returns the value of the flag of the setting with this name.
func (s *Set) Value(name string) flag.Value { return s.named(name) }

// named returns the setting with this name, or nil. "-" and "_" count as equal.
func (s *Set) named(name string) *entry {
	for _, e := range s.list {
		if key(e.Name) == key(name) {
			return e
		}
	}
	return nil
}

// New returns a set of settings. The names of its environment variables start with prefix and "_".
func New(prefix string, list []Setting) *Set {
	s := &Set{prefix: prefix}
	for _, one := range list {
		s.list = append(s.list, &entry{Setting: one, origin: "default"})
	}
	return s
}

// Add adds a setting, and returns its flag. It fails if its environment variable would
// collide with another setting's.
func (s *Set) Add(one Setting) (cli.Flag, error) {
	names := []string{ConfigFlag}
	for _, e := range s.list {
		names = append(names, e.Name)
	}
	for _, name := range names {
		if s.env(name) == s.env(one.Name) {
			return nil, fmt.Errorf("--%s and --%s would both use the environment variable %s", one.Name, name, s.env(name))
		}
	}
	e := &entry{Setting: one, origin: "default"}
	s.list = append(s.list, e)
	return s.flagOf(e), nil
}

// env returns the name of a setting's environment variable.
func (s *Set) env(name string) string {
	return s.prefix + "_" + strings.ToUpper(strings.ReplaceAll(key(name), ".", "_"))
}

func (s *Set) flagOf(e *entry) cli.Flag {
	return &cli.GenericFlag{Name: e.Name, Category: e.Category, Usage: e.Usage, DefaultText: e.DefaultText, Value: e}
}

// Flags returns a flag for each setting, and --config, which names the TOML file.
func (s *Set) Flags() []cli.Flag {
	out := []cli.Flag{&cli.GenericFlag{
		Name: ConfigFlag, Usage: "read settings from a TOML `FILE`", Value: String(&s.file),
	}}
	for _, e := range s.list {
		out = append(out, s.flagOf(e))
	}
	return out
}

// Load reads the settings without a flag from the environment and the file. Call it once, after
// package cli has parsed the command line. An environment variable that is empty is ignored.
func (s *Set) Load(lookupEnv func(string) (string, bool)) error {
	if s.file == "" {
		s.file, _ = lookupEnv(s.env(ConfigFlag))
	}
	fromFile, err := s.readFile()
	if err != nil {
		return err
	}
	for _, e := range s.list {
		_, isList := e.Value.(resetter)
		origin := s.file
		values := fromFile[e.Name]
		if v, ok := lookupEnv(s.env(e.Name)); ok && v != "" {
			origin = "environment " + s.env(e.Name)
			values = []string{v}
			if isList {
				values = strings.FieldsFunc(strings.TrimSpace(v), func(r rune) bool { return r == ';' })
			}
		}
		if e.origin == "flag" || values == nil {
			continue
		}
		// The single values of package flag have a method Get. Other foreign flags may be lists.
		_, isSingle := e.Value.(flag.Getter)
		mayRepeat := isList || (e.IsForeign && !isSingle)
		if !mayRepeat && len(values) != 1 {
			return fmt.Errorf("%s: %s: want a single value", origin, key(e.Name))
		}
		if err := e.set(origin, values); err != nil {
			return fmt.Errorf("%s: %s: %w", origin, key(e.Name), err)
		}
	}
	return nil
}

// readFile returns the values of each setting in the file, as text, by the setting's name.
func (s *Set) readFile() (map[string][]string, error) {
	if s.file == "" {
		return nil, nil
	}
	var doc map[string]any
	if _, err := toml.DecodeFile(s.file, &doc); err != nil {
		return nil, fmt.Errorf("read config file %s: %w", s.file, err)
	}
	out := make(map[string][]string)
	for _, k := range slices.Sorted(maps.Keys(doc)) {
		e := s.named(k)
		if e == nil {
			return nil, fmt.Errorf("%s: unknown setting %q; see --help for the list (in the file, use _ instead of - and quote names that contain a dot)", s.file, k)
		}
		if _, twice := out[e.Name]; twice {
			return nil, fmt.Errorf("%s: %s is set twice, once with - and once with _; remove one", s.file, k)
		}
		out[e.Name] = flatten(doc[k])
	}
	return out, nil
}

// flatten converts a TOML value into the values of the same flag: a table becomes "key=value,…",
// and an array one value for each element.
func flatten(v any) []string {
	out := []string{}
	switch v := v.(type) {
	case []any:
		for _, one := range v {
			out = append(out, flatten(one)...)
		}
	case []map[string]any:
		for _, one := range v {
			out = append(out, flatten(one)...)
		}
	case map[string]any:
		for _, k := range slices.Sorted(maps.Keys(v)) {
			out = append(out, k+"="+strings.Join(flatten(v[k]), ","))
		}
		return []string{strings.Join(out, ",")}
	default:
		return []string{fmt.Sprint(v)}
	}
	return out
}

// Print writes the current value of every setting as a TOML file, with the source of each value in
// a comment.
func (s *Set) Print(w io.Writer) error {
	for _, e := range s.list {
		value := strings.ReplaceAll(e.String(), `", "`, "\",\n  \"") // each element of a list on a line of its own
		line := key(e.Name) + " = " + value
		if e.IsForeign {
			line = "# " + key(e.Name) + " = (not shown)"
		}
		if _, err := fmt.Fprintf(w, "%s # %s\n", line, e.origin); err != nil {
			return err
		}
	}
	return nil
}

// key returns the name of a setting in the TOML file.
func key(name string) string { return strings.ReplaceAll(name, "-", "_") }
