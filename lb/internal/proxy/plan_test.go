package proxy

import (
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/lb/internal/httpmsg"
	"github.com/dengine/dengine/lb/internal/routing"
)

// newHead returns the headers of a request without a body, given its method and target.
func newHead(line string) *http1.Head {
	method, target, _ := strings.Cut(line, " ")
	return &http1.Head{Method: []byte(method), Target: []byte(target), Length: http1.Unframed}
}

func newRequest(head *http1.Head, body bodyShape, view *routing.View, settings *Settings) *request {
	req := &request{plan: classify(head, view, settings).withBody(head, body), settings: settings, arrived: time.Now()}
	req.out.Client = &httpserver.Exchange{Head: *head}
	return req
}

func TestPlanFollowsFromRequest(t *testing.T) {
	t.Parallel()
	settings := &Settings{BackendTimeout: time.Minute, HoldTimeout: 10 * time.Second}
	nodes := &routing.View{IsDengine: true} // no node is ready, so there may be routes
	service := new(routing.View)

	for _, tt := range []struct {
		line string
		view *routing.View
		body bodyShape
		want string
	}{
		{"GET /kv/a", nodes, bodyShape{}, "read key"},
		{"HEAD /kv/a", nodes, bodyShape{}, "read"},
		{"GET /kv/a?wait=5s", nodes, bodyShape{}, "read long"},
		{"GET /kv?prefix=a", nodes, bodyShape{}, "read"},
		{"POST /kv/get", nodes, bodyShape{size: maxKeyReadBody}, "read key"},
		{"POST /kv/get", nodes, bodyShape{size: maxKeyReadBody + 1}, "read"},
		{"POST /kv/get?partial&consistency=eventual", nodes, bodyShape{size: 10}, "read key"},
		{"POST /kv/get?partial&consistency=eventual&large", nodes, bodyShape{size: 10}, "read"},
		{"POST /kv/get", nodes, bodyShape{isStreamed: true}, "read streamed long"},
		{"PUT /kv/a", nodes, bodyShape{size: httpmsg.MaxSmallRequest}, "write number small"},
		{"PUT /kv/a", nodes, bodyShape{size: httpmsg.MaxSmallRequest + 1}, "write number"},
		{"PUT /kv/a", nodes, bodyShape{isStreamed: true}, "write streamed long"},
		{"POST /kv/txn", nodes, bodyShape{size: maxSmallTxn}, "write number small"},
		{"POST /kv/txn", nodes, bodyShape{size: maxSmallTxn + 1}, "write number small ack"},
		{"POST /kv/batch", nodes, bodyShape{}, "write number"},
		{"POST /orders", nodes, bodyShape{}, "write number ack"},
		{"POST /orders", nodes, bodyShape{isUpgrade: true}, "write long ack"},
		{"PUT /kv/a", service, bodyShape{}, "write"},
		{"GET /kv/a?wait=5s", service, bodyShape{}, "read"},
	} {
		head := newHead(tt.line)
		p := classify(head, tt.view, settings).withBody(head, tt.body)

		got := p.class.String()
		names := []string{"streamed", "long", "key", "number", "small", "ack"}
		for i, isSet := range []bool{p.isStreamed, p.isLongRunning, p.isKeyRead, p.canNumber, p.isSmallWrite, p.needsAck} {
			if isSet {
				got += " " + names[i]
			}
		}
		if got != tt.want {
			t.Errorf("%s with %+v: plan = %q, want %q", tt.line, tt.body, got, tt.want)
		}
	}
}
