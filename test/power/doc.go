// Package power tests that a power cut loses nothing, and that every program starts again. The
// tests run the real programs on disks of package powerdisk, and cut at chosen file operations.
//
// "make test-all" plays each scene once. The flag -cuts repeats them with random choices: see
// docs/internals/chaos.md.
package power
