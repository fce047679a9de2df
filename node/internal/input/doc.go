// Package input validates what reaches a node from outside: keys, names, addresses, and the JSON
// objects for keys and values in the API and in backups. It also writes those objects. JSON strings
// must be UTF-8, so other bytes are encoded as base64, in a field whose name ends in _base64.
package input
