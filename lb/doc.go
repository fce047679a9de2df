// Package lb is a leader-aware HTTP load balancer. It sends writes to the leader and spreads reads
// across all backends that can serve them. While there is no leader, writes are held.
//
// A failed request is retried if it was definitely not executed. A write that may have been
// executed is retried only if it has a sequence number, because dengine nodes execute each number
// only once.
//
// The backends can be dengine nodes or other HTTP services; see Config.Checks.
//
// The balancer forwards bodies unchanged. Apart from replacing the hop-by-hop headers (RFC 9110,
// section 7.6.1), it changes messages in these ways:
//
//   - It adds X-Forwarded-For, X-Forwarded-Proto and X-Forwarded-Host to requests. Forwarding
//     headers from the client, such as these, Forwarded and X-Real-IP, are removed unless the client
//     is in Config.TrustedProxies.
//   - It removes Via and Expect from requests, and replaces the Dengine- headers that only a
//     balancer may send.
//   - It sets X-Request-Id on requests and responses, keeping the client's value if that is valid,
//     and sets Date on responses.
//   - It drops trailers, and forwards interim (1xx) responses only for requests without a body.
//
// This package contains the configuration, listeners, draining and admin endpoints. See
// ARCHITECTURE.md for the internal packages.
package lb
