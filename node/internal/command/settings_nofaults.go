//go:build !faults

package command

import (
	"github.com/dengine/dengine/internal/program/settings"
	"github.com/dengine/dengine/node/internal/engine"
)

// testSettings returns nothing: only builds with the tag faults have settings for tests
// (settings_faults.go).
func testSettings(*engine.Config) []settings.Setting { return nil }
