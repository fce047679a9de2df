package healthcheck

// PathMembers is the path on a node's health port that returns a Membership.
const PathMembers = "/members"

// MemberState describes one member in a [Membership].
type MemberState struct {
	Member
	// CaughtUp reports whether the member's log is nearly up to date with the leader's. Only the
	// leader knows this, so it is nil in responses from other nodes.
	CaughtUp *bool `json:"caught_up,omitempty"`
	// CatchUpPercent is the percentage of the state that a learner has received, as last reported to
	// the leader.
	CatchUpPercent *int `json:"catch_up_percent,omitempty"`
}

// Membership is the response to PathMembers.
type Membership struct {
	Node    string        `json:"node"` // the responding node
	Cluster string        `json:"cluster"`
	Term    uint64        `json:"term"`
	Leader  Member        `json:"leader,omitzero"`
	Members []MemberState `json:"members"`
	// MayJoin lists the names that are allowed to join and are not already used by a member.
	MayJoin []string `json:"may_join,omitempty"`
	Reason  string   `json:"reason,omitempty"` // human-readable reason why Node is neither primary nor replica
}
