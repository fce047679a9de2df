package lb

import (
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/network/connlimit"
	"go.uber.org/zap"
)

func TestErrorsNameTheLimitThatCapsBackendConnections(t *testing.T) {
	t.Parallel()
	for setting, want := range map[int]string{
		0:                     "open files",
		connlimit.FileLimit(): "open files",
		3:                     "--backend-connections is 3",
	} {
		cfg := DefaultConfig()
		cfg.BackendConns = setting
		cfg = cfg.fitToFileLimit(zap.NewNop())
		if got := cfg.proxySettings().BackendConnsLimit; !strings.Contains(got, want) {
			t.Errorf("with BackendConns = %d, the limit is described as %q, want it to mention %q", setting, got, want)
		}
	}
}
