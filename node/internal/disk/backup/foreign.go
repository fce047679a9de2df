package backup

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// A foreignFormat is another store's export. Their values are in base64, in a field with the same name
// as ours, so a user who only removed the unknown fields would import the wrong values.
type foreignFormat struct {
	name    string
	fields  []string // identify an object in this format
	convert string   // a jq filter that converts such an object to ours
	omits   string   // the keys that the filter leaves out, because they would become permanent
}

const (
	etcdItemFilter = `select(.lease | not) | {key_base64: .key, value_base64: (.value // "")}`
	etcdOmits      = "keys with a lease"
)

var foreignFormats = []foreignFormat{
	{"a Consul export", []string{"key", "flags"}, `{key, value_base64: (.value // "")}`, ""},
	{
		"a response from Consul", []string{"Key", "Flags"},
		`select(.Session | not) | {key: .Key, value_base64: (.Value // "")}`, "keys that a session holds",
	},
	{"an etcd export", []string{"header", "kvs"}, ".kvs[] | " + etcdItemFilter, etcdOmits},
	{"an etcd export", []string{"key", "mod_revision"}, etcdItemFilter, etcdOmits},
}

// foreignError says how to convert a file that contains object, or returns nil if that is not in a
// foreign format. path is the start of a jq filter that leads to such objects.
func foreignError(object []byte, path string) error {
	var fields map[string]json.RawMessage
	if json.Unmarshal(object, &fields) != nil {
		return nil
	}

	for _, format := range foreignFormats {
		if fields[format.fields[0]] == nil || fields[format.fields[1]] == nil {
			continue
		}
		advice := "convert it"
		if format.omits != "" {
			advice += ", without the " + format.omits + ","
		}
		return contentError{fmt.Errorf("it is %s, whose values are in base64; %s with: jq -c '%s%s'",
			format.name, advice, path, format.convert)}
	}
	return nil
}

// arrayError says how to convert the JSON array in r, which depends on its first element.
func arrayError(r io.Reader) error {
	dec := json.NewDecoder(io.LimitReader(r, maxObjectBytes))
	var first json.RawMessage
	if _, err := dec.Token(); err == nil && dec.Decode(&first) == nil {
		if err := foreignError(first, ".[] | "); err != nil {
			return err
		}
	}
	return contentError{errors.New(`it is a JSON array; convert it to one JSON object per line, ` +
		`such as {"key":"a","value":"1"}, with: jq -c '.[]'`)}
}
