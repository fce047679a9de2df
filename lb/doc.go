// Package lb is a leader-aware HTTP load balancer. It sends writes to the leader and spreads reads
// across all backends that can serve them. While there is no leader, writes are held.
//
// A failed request is retried if it was definitely not executed. A write that may have been
// executed is retried only if it has a sequence number, because dengine nodes execute each number
// only once.
//
// The backends can be dengine nodes or other HTTP services; see Config.Checks.
//
// The balancer forwards requests and responses unchanged, apart from the changes that RFC 9110
// (section 7.6) requires of a proxy and three exceptions: it sets the Date and X-Request-Id
// response headers itself, drops trailers, and forwards interim (1xx) responses only for requests
// without a body.
//
// This package contains the configuration, listeners, draining and admin endpoints. See DESIGN.md
// for the internal packages.
package lb
