package validate_test

import (
	"testing"

	"github.com/dengine/dengine/node/internal/validate"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func TestWarnsAboutUnreachableListenAddress(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		listen, advertised string
		unreachable        bool
	}{
		{"127.0.0.1:9081", "10.0.0.1:9081", true},
		{"localhost:9081", "n1:9081", true},
		{"[::1]:9081", "10.0.0.1:9081", true},
		{"127.0.0.1:9081", "127.0.0.1:9999", false},
		{":9081", "10.0.0.1:9081", false},
		{"10.0.0.1:9081", "n1:9081", false},
		{"127.0.0.1:9081", "", false},
	} {
		core, logs := observer.New(zap.WarnLevel)
		validate.WarnIfUnreachable(zap.New(core), "raft-listen", c.listen, c.advertised)
		if warned := logs.Len() > 0; warned != c.unreachable {
			t.Errorf("listening on %q and advertising %q: warning logged = %t, want %t", c.listen, c.advertised, warned, c.unreachable)
		}
	}
}
