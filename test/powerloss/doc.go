// Package powerloss tests that a power cut loses no data and that every program can restart afterwards.
// The tests run the real binaries on disks from package powerdisk and cut the power at specific
// file operations.
//
// docs/internals/testing.md lists the scenarios and explains how to run them.
package powerloss
