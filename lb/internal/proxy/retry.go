package proxy

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/policy"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/traffic"
)

// tryBackends sends the request to backends. It returns true if the last attempt has the response
// for the client, and false after it has made an error the response.
func (x *exchange) tryBackends() bool {
	backend := x.pickBackend(x.view()) // nil: the next attempt has to wait for a backend
	needsNewConn := false
	for {
		waited := waitReady
		if backend == nil {
			backend, waited = x.hold()
		}
		if waited == waitReady {
			waited = x.ensureNumber()
		}
		if waited != waitReady {
			x.giveUp(waited)
			return false
		}

		result := x.send(backend, needsNewConn)
		x.reportAttempt(&result)
		x.forgetFailures()
		if x.isNumberDeclined(result) {
			x.dropConn()
			if x.number.isInDoubt { // another version of the program may have executed the write
				x.failInDoubt("the leader was lost before it answered, and this route cannot recognise a repeated request")
				return false
			}
			// The route has not run, so the same backend gets the write again, without a number.
			x.number.isDeclined = true
			x.number.isWanted = false
			continue
		}
		verdict := x.decide(result)
		if verdict == policy.Forward {
			return true
		}

		x.dropConn()
		x.noteTry(result)
		// A write must not be executed after its client has left, because it could overwrite the
		// client's next write. hold checks this for the retries that wait.
		retriesAtOnce := verdict == policy.RetrySame || verdict == policy.RetryOther
		if !x.isRead && retriesAtOnce && x.checkClient() == waitLeft {
			x.giveUp(waitLeft)
			return false
		}
		needsNewConn = verdict == policy.RetrySame
		switch verdict {
		case policy.RetryOther:
			backend = x.alternative()
		case policy.Hold:
			x.releaseNumber() // the write was not executed, so its number need not delay others
			backend = nil
		case policy.Replay: // the write keeps its number, by which the next leader recognises it
			backend = nil
		case policy.Fail:
			x.fail(result)
			return false
		}
		x.proxy.Traffic.Retries[verdict].Add(1)
	}
}

// decide returns what follows an attempt, and updates whether the write is in doubt.
func (x *exchange) decide(result policy.Attempt) policy.Verdict {
	wasLostTwice := x.noteLoss(result)
	situation := policy.Situation{
		Class:         x.record.Class,
		Attempt:       result,
		Repeatable:    x.upload == nil || !result.Sent,
		HasWaited:     x.wait.holds > 0,
		HasNumber:     x.hasNumber(),
		InDoubtBefore: x.number.isInDoubt,
		IsForeign:     x.isForeign,
		HasRetried:    x.wasSent && !x.isRoute,
		MayEndNodes:   wasLostTwice,
	}
	x.wasSent = x.wasSent || result.Sent
	x.number.isInDoubt = situation.InDoubt()
	if x.number.isInDoubt && !situation.InDoubtBefore {
		x.proxy.Traffic.Doubts.Add(1)
	}
	hasLostLeader := x.number.isInDoubt && result.Uncertain() && situation.HasNumber && result.End != policy.TimedOut
	if hasLostLeader && !x.wait.isExtended {
		// The write begins to wait for a leader only now. Only the first loss extends the time, or a
		// backend that breaks every response would extend it without end.
		x.wait.holdUntil = time.Now().Add(x.settings.HoldTimeout)
		x.wait.isExtended = true
	}
	if result.Succeeded() { // the common case needs neither the clock nor another backend
		return policy.Forward
	}
	deadline := x.wait.holdUntil
	if x.isRead {
		deadline = x.wait.readDeadline // hold sets its own limit
	}
	situation.HasAlternative = x.alternative() != nil
	situation.HasTime = time.Now().Before(deadline)
	return policy.Decide(situation)
}

// loss identifies the node that has lost a request.
type loss struct {
	backend *routing.Backend
	term    uint64 // distinguishes a leader from the same node after a restart
}

// noteLoss reports whether a second node has lost a request to a route. The route's handler may
// then be what crashes the nodes. Nodes are counted, and not attempts, because a node that is dying
// can lose the same request on several connections.
func (x *exchange) noteLoss(result policy.Attempt) bool {
	if !x.isRoute || !result.Sent || result.End != policy.Broken {
		return false
	}
	latest := loss{x.last.backend, x.number.term}
	x.firstLoss = cmp.Or(x.firstLoss, latest)
	return latest != x.firstLoss
}

// maxTries is how many failed attempts of a request the access log describes.
const maxTries = 8

// noteTry records why an attempt brought no response for the client.
func (x *exchange) noteTry(result policy.Attempt) {
	if len(x.record.Tries) == maxTries {
		return
	}
	code := protocol.ParseProblem(x.last.body).Code
	cause := strings.TrimSpace(fmt.Sprintf("it answered %d %s", result.Status, code))
	if result.End != policy.Answered {
		cause = x.lossProblem(result).Message
	}
	x.record.Tries = append(x.record.Tries, traffic.Try{
		Backend: x.last.backend.Name(),
		Took:    time.Since(x.last.began),
		Cause:   cause,
	})
}
