// Package lb is an HTTP load balancer that knows the leader of a cluster. It sends writes to the
// leader, and reads to all backends that can serve them. While there is no leader, writes wait.
//
// A request is sent again after a failure if it was certainly not executed. A write that may have
// been executed is only sent again if it has a sequence number, because dengine nodes execute each
// number once.
//
// The backends are dengine nodes or any other HTTP services: see Config.Checks.
//
// The balancer forwards requests and responses as they are, apart from the changes that RFC 9110
// (section 7.6) requires of a proxy. There are three exceptions: the balancer sets Date and
// X-Request-Id of responses itself, drops trailers, and forwards interim responses (1xx) only for
// requests without a body.
//
// This package has the settings, the ports, the drain, and what operators see. DESIGN.md describes
// the packages below internal.
package lb
