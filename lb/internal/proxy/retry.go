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

// tryBackends runs the retry loop and reports whether the last attempt produced a response to
// forward. If not, it has already responded to the client with an error.
func (x *exchange) tryBackends() bool {
	if x.isKeyRead() {
		x.proxy.keyReads.Add(1)
		defer x.proxy.keyReads.Add(-1)
	}

	now := time.Now() // excludes the time spent buffering the body
	x.holding.readDeadline = now.Add(x.timeout())
	x.holding.holdUntil = now.Add(x.holdTimeout())

	backend := x.pickBackend(x.view()) // if nil, hold the request before the next attempt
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
			if x.numbering.isInDoubt {
				// The earlier attempt may have been executed by a different version of the
				// application.
				x.failInDoubt("the leader was lost before it responded, and this route cannot deduplicate a retried request")
				return false
			}
			if x.checkClient() == waitClientLeft { // checked before every write retry; see below
				x.failWait(waitClientLeft)
				return false
			}

			// The handler did not run, so retry on the same backend without a sequence number.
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

		// Don't retry a write after the client has disconnected, or it could overwrite the client's
		// next write. For delayed retries, hold does this check.
		retriesAtOnce := verdict == policy.RetrySame || verdict == policy.RetryOther
		if !x.isRead && retriesAtOnce && x.checkClient() == waitClientLeft {
			x.failWait(waitClientLeft)
			return false
		}

		// RetrySame and RetryOther are safe for writes: one that was sent but never answered can
		// only yield Replay or Fail.
		needsNewConn = verdict == policy.RetrySame
		switch verdict { // RetrySame needs no case because the backend is unchanged
		case policy.RetryOther:
			backend = x.alternative()
		case policy.Hold:
			x.releaseNumber() // not executed, so free the slot for other writes while we wait
			backend = nil
		case policy.Replay: // keep the sequence number so that the next leader can deduplicate
			backend = nil
		case policy.Fail:
			x.failAttempt(result)
			return false
		}
		x.proxy.Traffic.Retries[verdict].Add(1)
	}
}

// decide returns what to do after an attempt. It also updates the state that later attempts depend
// on: whether the request has been sent, whether the write is in doubt, and the hold deadline.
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
		// Restart the hold timeout, since the wait for a new leader only starts now. Do this at
		// most once, or a backend that drops every response could keep the write alive forever. A
		// timed-out attempt does not qualify, because that time was already spent waiting for the
		// leader.
		x.holding.holdUntil = time.Now().Add(x.holdTimeout())
		x.holding.isExtended = true
	}

	if result.Succeeded() { // fast path: avoid reading the clock and picking an alternative
		return policy.Forward
	}

	deadline := x.holding.holdUntil
	if x.isRead {
		deadline = x.holding.readDeadline // hold separately enforces HoldTimeout
	}
	situation.HasAlternative = x.alternative() != nil
	situation.HasTime = time.Now().Before(deadline)
	return policy.Decide(situation)
}

// A loss identifies a node on which a request was lost, meaning that the connection broke after the
// request was sent.
type loss struct {
	backend *routing.Backend
	term    uint64 // distinguishes a leader from itself after a restart; zero for reads
}

// recordLoss remembers the first node on which a route request is lost. It reports whether the
// request has now been lost on a second node, in which case its handler may be crashing them. We
// count nodes rather than attempts because a dying node can lose the same request on several
// connections.
func (x *exchange) noteLoss(result policy.Attempt) bool {
	if !x.isRoute || !result.Sent || result.End != policy.Broken {
		return false
	}
	latest := loss{x.attempt.backend, x.numbering.term}
	x.firstLoss = cmp.Or(x.firstLoss, latest)
	return latest != x.firstLoss
}

// maxLoggedAttempts limits the number of failed attempts listed in an access log entry.
const maxFailedAttempts = 8

// recordFailedAttempt adds the attempt and the reason it failed to the access log entry.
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
