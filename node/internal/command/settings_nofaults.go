//go:build !faults

package command

import (
	"github.com/dengine/dengine/internal/program/settings"
	"github.com/dengine/dengine/node/internal/engine"
)

// testSettings returns nil, because test settings require the faults build tag; see
// settings_faults.go.
func testSettings(*engine.Config) []settings.Setting { return nil }
