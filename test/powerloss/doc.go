// Package powerloss tests that a power cut loses no data and that every program can restart afterwards.
// The tests run the real binaries on disks from package powerdisk and cut the power at specific
// file operations.
//
// "make test-all" runs each scenario once. Use the -cuts flag to repeat them with random
// variations; see docs/internals/chaos.md.
package powerloss
