// Package upstream reproduces bugs in hashicorp/raft, using only the library's public API. It
// imports nothing from dengine. README.md explains how to run the tests and what they assume.
package upstream
