// Package proxies lets dengine-up run the same HAProxy configuration that users copy from this directory.
package proxies

import _ "embed"

// HAProxy is the text of haproxy.cfg.
//
//go:embed haproxy.cfg
var HAProxy string
