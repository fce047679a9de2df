package httpapi

import (
	"strings"
	"testing"
)

// Decoding one level at a time would make two million passes over these paths, and take hours.
func TestDeeplyEncodedPathIsCheckedInLinearTime(t *testing.T) {
	t.Parallel()
	percent := "%" + strings.Repeat("25", 2_000_000)

	if !hasDotDot("/public/." + percent + "2e/secret") {
		t.Error("hasDotDot = false for a deeply encoded .. segment, want true")
	}
	if hasDotDot("/public/a" + percent + "2e/open") {
		t.Error("hasDotDot = true for a deeply encoded dot in a name, want false")
	}
}
