package protocol_test

import (
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/protocol"
)

func TestRequestsMatchTheirEndpoints(t *testing.T) {
	t.Parallel()
	for want, requests := range map[protocol.Endpoint][]string{
		protocol.EndpointGet:     {"GET /kv/a", "HEAD /kv/a?consistency=lease", "GET /kv/a/b//c", "GET /kv/get", "GET /kv/"},
		protocol.EndpointList:    {"GET /kv", "HEAD /kv?prefix=a"},
		protocol.EndpointGetMany: {"POST /kv/get", "POST /kv/get?consistency=lease"},
		protocol.EndpointPut: {
			"PUT /kv/a", "PUT /kv/a?b=/../x", "PUT /kv/.a..b/..c/...%2e/100%", "PUT /kv/get", "PUT /kv/txn", "PUT /kv/txns/1",
			"PUT /kv/../incr/a", // applications cannot have routes under /kv
		},
		protocol.EndpointDelete:   {"DELETE /kv/%2e%2ea", "DELETE /kv/batch"},
		protocol.EndpointPutJSON:  {"POST /kv"},
		protocol.EndpointTxn:      {"POST /kv/txn", "POST /kv/txn?"},
		protocol.EndpointBatch:    {"POST /kv/batch", "POST /kv/batch?failfast"},
		protocol.EndpointInternal: {"POST /dengine/session"},

		// A request that could be for an application's route must not match, or the balancer might
		// send it on a shared connection.
		protocol.EndpointNone: {
			"POST /", "POST /incr/a", "PUT /kvs/a", "PUT /%6bv/a", "PUT //kv/a", "PUT /x?/kv/a", "PUT /kv%2fa", "PUT /KV/a",
			"PATCH /kv/a", "POST /kv/a", "PUT /kv", "POST /kv/txn/", "POST /kv/%74xn",
		},
	} {
		for _, request := range requests {
			method, target, _ := strings.Cut(request, " ")
			if got := protocol.MatchEndpoint([]byte(method), []byte(target)); got != want {
				t.Errorf("MatchEndpoint(%s) = %d, want %d", request, got, want)
			}
		}
	}
}
