package healthcheck

// PathMembers is the path on a node's health port that returns a Membership.
const PathMembers = "/members"

// MemberState is a member in the response to PathMembers.
type MemberState struct {
	Member
	// CaughtUp reports whether the member's log is almost as long as the leader's. It is nil unless
	// the leader answers, because other nodes do not know.
	CaughtUp *bool `json:"caught_up,omitempty"`
	// CatchUpPercent is how much of the state a learner has received, in percent, according to its
	// last report to the leader.
	CatchUpPercent *int `json:"catch_up_percent,omitempty"`
}

// Membership is the response to PathMembers.
type Membership struct {
	Node    string        `json:"node"` // the node that answers
	Cluster string        `json:"cluster"`
	Term    uint64        `json:"term"`
	Leader  Member        `json:"leader,omitzero"`
	Members []MemberState `json:"members"`
	// MayJoin has the names that are allowed to join and that no member has.
	MayJoin []string `json:"may_join,omitempty"`
	Reason  string   `json:"reason,omitempty"` // why Node is neither primary nor replica, for operators
}
