package doctor

import (
	"context"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
)

// leaderTimeout limits how long FromLeader waits, in case the leader is hung.
const leaderTimeout = 2 * time.Second

// FromLeader fetches the membership from the health port of m's leader. It falls back to m if the
// leader does not respond in time.
func FromLeader(ctx context.Context, m healthcheck.Membership) healthcheck.Membership {
	if m.Leader.ID == m.Node || m.Leader.Health == "" {
		return m
	}

	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	var fromLeader healthcheck.Membership
	err := admin.NewClient(m.Leader.Health, nil).Members(ctx, &fromLeader)
	if err != nil || fromLeader.Cluster != m.Cluster {
		return m
	}
	return fromLeader
}
