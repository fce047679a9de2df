// Package e2e contains end-to-end tests that use real processes, sockets and disks.
package e2e

import (
	"os"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }
