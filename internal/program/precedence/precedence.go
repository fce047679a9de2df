// Package precedence decides where a setting's value comes from: a flag, an environment variable or
// the config file, in that order. It leaves parsing to its callers. Package settings uses it to
// configure a program, and the launcher to predict how the nodes will be configured.
package precedence

import "strings"

// ConfigFlag is the name of the flag that specifies the config file.
const ConfigFlag = "config"

// An Origin is the kind of place that a value came from.
type Origin int

// The origins, from lowest to highest precedence.
const (
	Default Origin = iota // the setting was not specified
	File
	Env
	Flag
)

// Sources holds the places where a program's settings can be specified. A setting is identified by
// its flag name, such as "raft-listen".
type Sources struct {
	LookupFlag func(name string) (string, bool)     // returns the flag's last value
	LookupEnv  func(variable string) (string, bool) // like os.LookupEnv
	EnvPrefix  string                               // see EnvName
	File       map[string]any                       // the parsed config file, if any
}

// Lookup returns the value that applies to a setting, which is a string unless it is from the file.
// An empty flag overrides the other sources, but an empty environment variable is ignored.
func (s Sources) Lookup(name string) (any, Origin) {
	if value, ok := s.LookupFlag(name); ok {
		return value, Flag
	}
	if value := s.Env(name); value != "" {
		return value, Env
	}
	if value, ok := s.InFile(name); ok {
		return value, File
	}
	return nil, Default
}

// Env returns the value of a setting's environment variable, or "" if it is not set.
func (s Sources) Env(name string) string {
	value, _ := s.LookupEnv(EnvName(s.EnvPrefix, name))
	return value
}

// InFile returns a setting's value in the config file, where dashes and underscores are
// interchangeable.
func (s Sources) InFile(name string) (value any, ok bool) {
	for key, value := range s.File {
		if FileKey(key) == FileKey(name) {
			return value, true
		}
	}
	return nil, false
}

// ConfigFile returns the path of the config file, or "" if there is none. Unlike other flags, an
// empty --config does not override the environment.
func (s Sources) ConfigFile() string {
	if path, _ := s.LookupFlag(ConfigFlag); path != "" {
		return path
	}
	return s.Env(ConfigFlag)
}

// EnvName returns the name of a setting's environment variable, such as DENGINE_RAFT_LISTEN.
func EnvName(prefix, name string) string {
	return prefix + "_" + strings.ToUpper(strings.ReplaceAll(FileKey(name), ".", "_"))
}

// FileKey returns a setting's usual key in the config file, such as raft_listen.
func FileKey(name string) string { return strings.ReplaceAll(name, "-", "_") }
