package settings

import (
	"flag"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/BurntSushi/toml"
)

// value implements flag.Value for a setting of any type.
type value[T any] struct {
	target *T
	parse  func(string) (T, error)
	format func(T) string // nil if TOML supports T natively
}

func (v value[T]) Set(s string) error {
	parsed, err := v.parse(s)
	if err != nil {
		return err
	}
	*v.target = parsed
	return nil
}

func (v value[T]) String() string {
	if v.format == nil {
		return literal(*v.target)
	}
	return literal(v.format(*v.target))
}

// IsBoolFlag reports whether the flag can be used without a value, as in --check.
func (v value[T]) IsBoolFlag() bool {
	_, ok := any(v.target).(*bool)
	return ok
}

// literal formats v as a TOML literal.
func literal(v any) string {
	text, err := toml.Marshal(map[string]any{"v": v})
	if err != nil { // cannot happen for strings, numbers or string slices
		panic(err)
	}
	return strings.TrimSuffix(strings.TrimPrefix(string(text), "v = "), "\n")
}

// expecting wraps parse, replacing its errors with a description of the expected input.
func expecting[T any](what string, parse func(string) (T, error)) func(string) (T, error) {
	return func(s string) (T, error) {
		v, err := parse(s)
		if err != nil {
			err = fmt.Errorf("%q: want %s", s, what)
		}
		return v, err
	}
}

// Parsed returns a flag.Value that uses parse and format to convert *p from and to text. format may
// be nil if TOML supports T natively.
func Parsed[T any](p *T, parse func(string) (T, error), format func(T) string) flag.Value {
	return value[T]{p, parse, format}
}

// String returns a flag.Value that stores a string in p.
func String[T ~string](p *T) flag.Value {
	return Parsed(p, parseString, nil)
}

// Bool returns a flag.Value that stores a boolean in p.
func Bool(p *bool) flag.Value {
	return Parsed(p, expecting("true or false", strconv.ParseBool), nil)
}

// Int returns a flag.Value that stores an integer in p.
func Int[T int | uint64](p *T) flag.Value {
	parse := func(s string) (T, error) {
		n, err := strconv.ParseInt(s, 10, 64)
		unsigned := T(0)-1 > 0
		if n < 0 && unsigned {
			err = strconv.ErrRange
		}
		return T(n), err
	}
	return Parsed(p, expecting("a whole number", parse), nil)
}

// Duration returns a flag.Value that stores a duration, such as 300ms, in p.
func Duration(p *time.Duration) flag.Value {
	return Parsed(p, expecting("a duration such as 300ms or 10s", time.ParseDuration), time.Duration.String)
}

// Bytes returns a flag.Value that stores a byte size, such as 8MiB, 64KiB or 4096, in p.
func Bytes[T int | int64](p *T) flag.Value {
	return Parsed(p, expecting("a size such as 8MiB, 64KiB or 4096", parseBytes[T]), formatBytes[T])
}

var units = []struct {
	suffix string
	size   int64
}{{"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}, {"B", 1}}

func parseBytes[T int | int64](s string) (T, error) {
	size := int64(1)
	for _, u := range units {
		if n, ok := strings.CutSuffix(s, u.suffix); ok {
			s = strings.TrimSpace(n)
			size = u.size
			break
		}
	}

	n, err := strconv.ParseInt(s, 10, 64)
	if n < 0 || n > (1<<62)/size {
		err = strconv.ErrRange
	}
	return T(n * size), err
}

func formatBytes[T int | int64](n T) string {
	for _, u := range units {
		if n != 0 && int64(n)%u.size == 0 {
			return strconv.FormatInt(int64(n)/u.size, 10) + u.suffix
		}
	}
	return "0B"
}

// resetter is implemented by list values.
type resetter interface {
	Reset()
	split(env string) []string // returns the elements in an environment variable
}

type list[T any] struct {
	target *[]T
	parse  func(string) ([]T, error)
	format func(T) string
}

func (l list[T]) Reset() { *l.target = nil }

func (list[T]) split(env string) []string {
	return strings.FieldsFunc(strings.TrimSpace(env), func(r rune) bool { return r == ';' })
}

func (l list[T]) Set(s string) error {
	v, err := l.parse(strings.TrimSpace(s))
	if err != nil {
		return err
	}
	*l.target = append(*l.target, v...)
	return nil
}

func (l list[T]) String() string {
	elems := []string{} // TOML cannot represent a nil slice
	for _, v := range *l.target {
		elems = append(elems, l.format(v))
	}
	return literal(elems)
}

// List returns a flag.Value that stores a list in p. The elements can be given as repeated flags, a
// semicolon-separated environment variable or a TOML array.
func List[T any](p *[]T, parse func(string) (T, error), format func(T) string) flag.Value {
	return ExpandedList(p, func(s string) ([]T, error) {
		v, err := parse(s)
		return []T{v}, err
	}, format)
}

// ExpandedList is like List, but each input value may expand to several elements.
func ExpandedList[T any](p *[]T, parse func(string) ([]T, error), format func(T) string) flag.Value {
	return list[T]{p, parse, format}
}

// Strings returns a flag.Value that stores a list of strings in p; see List.
func Strings(p *[]string) flag.Value { return List(p, parseString, identity) }

// Lines is like Strings, but for text in which spaces and semicolons matter. An environment variable has
// one element on each line. Empty elements are ignored.
func Lines(p *[]string) flag.Value { return lines{list[string]{target: p, format: identity}} }

type lines struct{ list[string] }

func (lines) split(env string) []string { return strings.Split(env, "\n") }

func (l lines) Set(s string) error {
	if s != "" {
		*l.target = append(*l.target, s)
	}
	return nil
}

func parseString[T ~string](s string) (T, error) { return T(s), nil }

func identity(s string) string { return s }
