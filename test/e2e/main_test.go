// Package e2e tests the real programs together, with real processes, sockets and disks.
package e2e

import (
	"os"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }
