package routing

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"time"

	"github.com/dengine/dengine/lb/internal/message"
	"github.com/dengine/dengine/lb/internal/pool"
)

// CodeSessionUnknown is the error of a node whose cluster does not know the session of a request.
const CodeSessionUnknown = "session_unknown"

// CodeBehind is the error of a node that has not reached the log index which a read requires. If the balancer added the
// requirement, at least one node has reached that index.
const CodeBehind = "behind"

// The errors of a node that knows no leader, and of one that cannot connect to it. Another node may serve the request.
const (
	CodeNoLeader          = "no_leader"
	CodeLeaderUnreachable = "leader_unreachable"
)

// Refusal is the body of a dengine node's error.
type Refusal struct {
	Error   string `json:"error"`
	Message string `json:"message"`
}

// TryElsewhere reports whether another node, or the next leader, can serve the request.
func (r Refusal) TryElsewhere() bool {
	switch r.Error {
	case "not_leader", CodeNoLeader, "starting", "shutting_down", "out_of_service", CodeLeaderUnreachable:
		return true
	}
	return false
}

// Reply is the response to a request of the balancer's own.
type Reply struct {
	Status int
	Body   []byte
}

// Code returns the error code in the response of a dengine node, or "".
func (r Reply) Code() string {
	var e Refusal
	if err := json.Unmarshal(r.Body, &e); err != nil {
		return ""
	}
	return e.Error
}

// Ask sends a request of the balancer's own, without a body, to the leader of v, and reads the response, which must be
// short. It ends early if ctx ends or another backend becomes the leader.
func (g *Registry) Ask(ctx context.Context, v *View, line, fields string, by time.Time) (r Reply, err error) {
	be := v.Leader()
	u, err := be.Pool.Get(ctx, netip.Addr{}, by, false)
	if err != nil {
		return r, err
	}
	if !be.Pool.Claim(u, v.Epoch) {
		be.Pool.Put(u)
		return r, pool.ErrNewLeader
	}
	if proof := g.tokens.Proof(); proof != "" {
		fields += "Authorization: " + proof + "\r\n"
	}
	var a message.Answer
	defer func() {
		if err != nil {
			be.Pool.Drop(u)
		} else {
			be.Pool.Done(u, a.Keep)
		}
	}()
	defer context.AfterFunc(ctx, func() { _ = u.Close() })()
	if a, err = u.Ask(line+" HTTP/1.1\r\nHost: "+be.Pool.Addr+"\r\nContent-Length: 0\r\n"+fields+"\r\n", false, by); err != nil {
		return r, err
	}
	if a.Length < 0 || a.Length > message.ShortAnswer {
		return r, fmt.Errorf("%w: its length is not known, or more than %d bytes", message.ErrBadAnswer, message.ShortAnswer)
	}
	r = Reply{Status: a.Status, Body: make([]byte, a.Length)}
	_, err = io.ReadFull(u.Reader, r.Body)
	return r, err
}
