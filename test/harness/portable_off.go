//go:build !portable

package harness

const portable = false
