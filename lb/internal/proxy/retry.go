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
	if x.isKeyRead() {
		x.proxy.keyReads.Add(1)
		defer x.proxy.keyReads.Add(-1)
	}
	now := time.Now() // the time that the client took for a buffered body does not count
	x.holding.readDeadline = now.Add(x.timeout())
	x.holding.holdUntil = now.Add(x.holdTimeout())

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
			x.failWait(waited)
			return false
		}

		result := x.send(backend, needsNewConn)
		x.reportAttempt(&result)
		x.forgetFailures()
		if x.isNumberDeclined(result) {
			x.dropConn()
			if x.numbering.isInDoubt { // another version of the program may have executed the write
				x.failInDoubt("the leader was lost before it responded, and this route cannot deduplicate a retried request")
				return false
			}
			if x.checkClient() == waitClientLeft { // as before any other retry of a write
				x.failWait(waitClientLeft)
				return false
			}
			// The route has not run, so the same backend gets the write again, without a number.
			x.numbering.isDeclined = true
			x.numbering.isWanted = false
			continue
		}
		verdict := x.decide(result)
		if verdict == policy.Forward {
			return true
		}

		x.dropConn()
		x.recordFailedAttempt(result)
		// A write must not be executed after its client has left, because it could overwrite the
		// client's next write. hold checks this for the retries that wait.
		retriesAtOnce := verdict == policy.RetrySame || verdict == policy.RetryOther
		if !x.isRead && retriesAtOnce && x.checkClient() == waitClientLeft {
			x.failWait(waitClientLeft)
			return false
		}
		// A write that was sent and lost never gets RetrySame or RetryOther, only Replay or Fail.
		needsNewConn = verdict == policy.RetrySame
		switch verdict { // RetrySame keeps the backend
		case policy.RetryOther:
			backend = x.alternative()
		case policy.Hold:
			x.releaseNumber() // the write was not executed, so its number need not delay others
			backend = nil
		case policy.Replay: // the write keeps its number, by which the next leader recognises it
			backend = nil
		case policy.Fail:
			x.failAttempt(result)
			return false
		}
		x.proxy.Traffic.Retries[verdict].Add(1)
	}
}

// decide returns what follows an attempt. It also records what the attempt means for later ones:
// whether the request was sent, whether the write is in doubt, and how long it may wait.
func (x *exchange) decide(result policy.Attempt) policy.Verdict {
	wasLostTwice := x.noteLoss(result)
	situation := policy.Situation{
		Class:         x.record.Class,
		Attempt:       result,
		Repeatable:    x.upload == nil || !result.Sent,
		HasWaited:     x.holding.holds > 0,
		HasNumber:     x.hasNumber(),
		InDoubtBefore: x.numbering.isInDoubt,
		IsAppRequest:  x.isAppRequest,
		HasUsedRetry:  x.wasSent && !x.isRoute,
		MayCrashNodes: wasLostTwice,
	}
	x.wasSent = x.wasSent || result.Sent
	x.numbering.isInDoubt = situation.InDoubt()
	if x.numbering.isInDoubt && !situation.InDoubtBefore {
		x.proxy.Traffic.InterruptedWrites.Add(1)
	}
	hasLostLeader := x.numbering.isInDoubt && result.Uncertain() && situation.HasNumber && result.End != policy.TimedOut
	if hasLostLeader && !x.holding.isExtended {
		// The write begins to wait for a leader only now. Only the first loss extends the time, or a
		// backend that breaks every response would extend it without end. A timeout extends nothing,
		// because the write has already spent that time waiting for its leader.
		x.holding.holdUntil = time.Now().Add(x.holdTimeout())
		x.holding.isExtended = true
	}
	if result.Succeeded() { // the common case needs neither the clock nor another backend
		return policy.Forward
	}
	deadline := x.holding.holdUntil
	if x.isRead {
		deadline = x.holding.readDeadline // hold also limits a read's waits to HoldTimeout
	}
	situation.HasAlternative = x.alternative() != nil
	situation.HasTime = time.Now().Before(deadline)
	return policy.Decide(situation)
}

// loss identifies a node that has lost a request: its connection broke after the request was sent.
type loss struct {
	backend *routing.Backend
	term    uint64 // distinguishes a leader from the same node after a restart; 0 for a read
}

// noteLoss records the first node that loses a request to a route, and reports whether a second one
// has lost it now. The route's handler may then be what crashes the nodes. Nodes are counted, and
// not attempts, because a node that is dying can lose the same request on several connections.
func (x *exchange) noteLoss(result policy.Attempt) bool {
	if !x.isRoute || !result.Sent || result.End != policy.Broken {
		return false
	}
	latest := loss{x.attempt.backend, x.numbering.term}
	x.firstLoss = cmp.Or(x.firstLoss, latest)
	return latest != x.firstLoss
}

// maxFailedAttempts is how many failed attempts of a request the access log describes.
const maxFailedAttempts = 8

// recordFailedAttempt records why an attempt brought no response for the client.
func (x *exchange) recordFailedAttempt(result policy.Attempt) {
	if len(x.record.Tries) == maxFailedAttempts {
		return
	}
	code := protocol.ParseProblem(x.attempt.body).Code
	cause := strings.TrimSpace(fmt.Sprintf("it returned %d %s", result.Status, code))
	if result.End != policy.Responded {
		cause = x.attemptProblem(result).Message
	}
	x.record.Tries = append(x.record.Tries, traffic.FailedAttempt{
		Backend: x.attempt.backend.Name(),
		Took:    time.Since(x.attempt.began),
		Cause:   cause,
	})
}
