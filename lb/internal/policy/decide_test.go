package policy

import (
	"testing"

	"github.com/dengine/dengine/internal/protocol"
)

var verdictNames = map[Verdict]string{
	Forward: "Forward", RetrySame: "RetrySame", RetryOther: "RetryOther", Hold: "Hold", Replay: "Replay", Fail: "Fail",
}

func TestDecide(t *testing.T) {
	t.Parallel()
	responded := func(status int, m protocol.Outcome) Attempt {
		return Attempt{End: Responded, Sent: true, Status: status, Outcome: m}
	}
	all := Situation{Repeatable: true, HasAlternative: true, HasTime: true}
	with := func(c Class, a Attempt, change ...func(*Situation)) Situation {
		s := all
		s.Class, s.Attempt = c, a
		for _, f := range change {
			f(&s)
		}
		return s
	}

	alone := func(s *Situation) { s.HasAlternative = false }
	late := func(s *Situation) { s.HasTime = false }
	streamed := func(s *Situation) { s.Repeatable = false }
	foreign := func(s *Situation) { s.IsAppRequest = true }
	unready := func(s *Situation) { s.Attempt.Unready = true }
	waited := func(s *Situation) { s.HasWaited = true }
	withSequence := func(s *Situation) { s.HasNumber = true }
	doubted := func(s *Situation) { s.HasNumber, s.InDoubtBefore = true, true }
	echoed := func(s *Situation) { s.Attempt.IsDecided = true }

	broke, timedOut := Attempt{End: Broken, Sent: true}, Attempt{End: TimedOut, Sent: true}
	left := Attempt{End: TimedOut, Sent: true, FailedOver: true}
	expired := Attempt{End: Responded, Sent: true, Status: 409, Outcome: protocol.OutcomeUnknown, SessionExpired: true}

	for name, c := range map[string]struct {
		in   Situation
		want Verdict
	}{
		"write, 200":                            {with(Write, responded(200, "")), Forward},
		"write, 500":                            {with(Write, responded(500, "")), Forward},
		"write, app's own 503":                  {with(Write, responded(503, "")), Forward},
		"write, 503 unknown":                    {with(Write, responded(503, protocol.OutcomeUnknown)), Forward},
		"write, 504 unknown":                    {with(Write, responded(504, protocol.OutcomeUnknown)), Forward},
		"write, 412 not applied":                {with(Write, responded(412, protocol.NotApplied)), Forward},
		"write, 503 not applied, alternative":   {with(Write, responded(503, protocol.NotApplied)), RetryOther},
		"write, 503 not applied":                {with(Write, responded(503, protocol.NotApplied), alone), Hold},
		"write, 503 not applied, late":          {with(Write, responded(503, protocol.NotApplied), alone, late), Forward},
		"write, 503 not applied, streamed":      {with(Write, responded(503, protocol.NotApplied), streamed), Forward},
		"write, refused":                        {with(Write, Attempt{End: Unreachable}, alone), Hold},
		"write, refused, alternative":           {with(Write, Attempt{End: Unreachable}), RetryOther},
		"write, refused, late":                  {with(Write, Attempt{End: Unreachable}, late), Fail},
		"write, refused before it streamed":     {with(Write, Attempt{End: Unreachable}, alone), Hold},
		"write, broke before sending":           {with(Write, Attempt{End: Broken}, alone), Hold},
		"write, stale before sending":           {with(Write, Attempt{End: Broken, Reused: true}), RetrySame},
		"write, broke after sending":            {with(Write, Attempt{End: Broken, Sent: true}), Fail},
		"write, stale after sending":            {with(Write, Attempt{End: Broken, Sent: true, Reused: true}), Fail},
		"write, timed out":                      {with(Write, Attempt{End: TimedOut, Sent: true}), Fail},
		"write, client gone":                    {with(Write, Attempt{End: ClientLeft}), Fail},
		"read, 200":                             {with(Read, responded(200, "")), Forward},
		"read, 404":                             {with(Read, responded(404, "")), Forward},
		"read, 502":                             {with(Read, responded(502, "")), Forward},
		"read, 503":                             {with(Read, responded(503, "")), RetryOther},
		"read, app's own 503":                   {with(Read, responded(503, ""), foreign), Forward},
		"read, app's own 503, not applied":      {with(Read, responded(503, protocol.NotApplied), foreign), RetryOther},
		"read, 503 everywhere":                  {with(Read, responded(503, ""), alone), Forward},
		"read, 503 everywhere, unready":         {with(Read, responded(503, ""), alone, unready), Hold},
		"read, 503, late":                       {with(Read, responded(503, ""), late), Forward},
		"read, refused":                         {with(Read, Attempt{End: Unreachable}), RetryOther},
		"read, refused everywhere":              {with(Read, Attempt{End: Unreachable}, alone), Hold},
		"read, stale":                           {with(Read, Attempt{End: Broken, Sent: true, Reused: true}), RetrySame},
		"read, broke":                           {with(Read, Attempt{End: Broken, Sent: true}), RetryOther},
		"read, broke everywhere":                {with(Read, broke, alone), Hold},
		"read, broke everywhere, late":          {with(Read, broke, alone, late), Fail},
		"read, broke everywhere, a second time": {with(Read, broke, alone, waited), Fail},
		"read, slow":                            {with(Read, timedOut), Fail},
		"read, headers too large":               {with(Read, Attempt{End: TooLong, Sent: true, Reused: true}), Fail},
		"read, failed over":                     {with(Read, left), RetryOther},
		"read, failed over, alone":              {with(Read, left, alone), Hold},
		"read, failed over, late":               {with(Read, left, late), Fail},
		"read, body streamed, broke":            {with(Read, Attempt{End: Broken, Sent: true}, streamed), Fail},
		"read, body streamed, 503":              {with(Read, responded(503, ""), streamed), Forward},
		"read, client gone":                     {with(Read, Attempt{End: ClientLeft, Sent: true}), Fail},
		"write, client gone mid-upload":         {with(Write, Attempt{End: ClientLeft, Sent: true}, streamed), Fail},

		"sequence number, 200":                       {with(Write, responded(200, ""), withSequence, echoed), Forward},
		"sequence number, 412":                       {with(Write, responded(412, protocol.NotApplied), withSequence, echoed), Forward},
		"sequence number, broke":                     {with(Write, broke, withSequence), Replay},
		"sequence number, broke, stale":              {with(Write, Attempt{End: Broken, Sent: true, Reused: true}, withSequence), Replay},
		"sequence number, broke, late":               {with(Write, broke, withSequence, late), Fail},
		"sequence number, broke, streamed":           {with(Write, broke, withSequence, streamed), Fail},
		"sequence number, timed out":                 {with(Write, timedOut, withSequence), Replay},
		"sequence number, 504 unknown":               {with(Write, responded(504, protocol.OutcomeUnknown), withSequence), Replay},
		"sequence number, 503 unknown":               {with(Write, responded(503, protocol.OutcomeUnknown), withSequence), Replay},
		"sequence number, 504 unknown, late":         {with(Write, responded(504, protocol.OutcomeUnknown), withSequence, late), Forward},
		"sequence number, 409 unknown":               {with(Write, responded(409, protocol.OutcomeUnknown), withSequence), Forward},
		"sequence number, 503 not applied":           {with(Write, responded(503, protocol.NotApplied), withSequence, alone), Hold},
		"sequence number, refused":                   {with(Write, Attempt{End: Unreachable}, withSequence, alone), Hold},
		"sequence number, session expired":           {with(Write, expired, withSequence, alone), Hold},
		"sequence number, session expired, late":     {with(Write, expired, withSequence, alone, late), Fail},
		"in doubt, 200":                              {with(Write, responded(200, ""), doubted, echoed), Forward},
		"in doubt, 412":                              {with(Write, responded(412, protocol.NotApplied), doubted, echoed), Forward},
		"in doubt, 200 without a number":             {with(Write, responded(200, ""), doubted), Forward},
		"in doubt, 413 without a number":             {with(Write, responded(413, protocol.NotApplied), doubted), Forward},
		"in doubt, 503 not applied":                  {with(Write, responded(503, protocol.NotApplied), doubted, alone), Replay},
		"in doubt, 503 not applied, late":            {with(Write, responded(503, protocol.NotApplied), doubted, late), Fail},
		"in doubt, 503 not applied under its number": {with(Write, responded(503, protocol.NotApplied), doubted, echoed, alone), Forward},
		"in doubt, 504 unknown":                      {with(Write, responded(504, protocol.OutcomeUnknown), doubted, alone), Replay},
		"in doubt, refused":                          {with(Write, Attempt{End: Unreachable}, doubted, alone), Replay},
		"in doubt, refused, late":                    {with(Write, Attempt{End: Unreachable}, doubted, late), Fail},
		"in doubt, broke":                            {with(Write, broke, doubted), Replay},
		"in doubt, stale before sending":             {with(Write, Attempt{End: Broken, Reused: true}, doubted), Replay},
		"in doubt, session expired":                  {with(Write, expired, doubted, alone), Fail},
	} {
		if got := Decide(c.in); got != c.want {
			t.Errorf("%s: Decide = %s, want %s", name, verdictNames[got], verdictNames[c.want])
		}
	}
}

// Check exhaustively that a write that may have been executed is only ever resent with its sequence
// number, and that it stays in doubt until there is a result for that number.
func TestDecideNeverDoublesAWrite(t *testing.T) {
	t.Parallel()
	everySituation(func(s Situation) {
		a := s.Attempt
		// An attempt is settled if it was not executed or its outcome is known.
		notNow := a.End == Responded && (a.Outcome == protocol.NotApplied || a.SessionExpired || a.IsDecided) || !a.Sent
		before := s.InDoubtBefore && !(a.End == Responded && a.IsDecided)

		v := Decide(s)
		switch v {
		case Forward, Fail:
		case Replay:
			switch {
			case !s.HasNumber:
				t.Fatalf("replayed a write that has no sequence number: %+v", s)
			case !s.Repeatable:
				t.Fatalf("replayed a write whose body cannot be resent: %+v", s)
			case !s.HasTime:
				t.Fatalf("replayed a write after its deadline: %+v", s)
			case a.SessionExpired:
				t.Fatalf("replayed a write whose session has expired: %+v", s)
			}
		default:
			if notNow && !before {
				break
			}
			t.Fatalf("Decide = %s, which could execute the write twice: %+v", verdictNames[v], s)
		}

		if (a.IsDecided || a.Succeeded()) && v != Forward {
			t.Fatalf("Decide = %s, want Forward because the outcome is known: %+v", verdictNames[v], s)
		}
		if v == Forward && a.isRefusal() && before {
			t.Fatalf("forwarded a rejection for a write that is in doubt: %+v", s)
		}
		if !s.InDoubt() && (before || !notNow && a.Uncertain()) {
			t.Fatalf("InDoubt = false for a write that may have been executed: %+v", s)
		}
	})
}

// forEachSituation calls visit with every Situation that can follow a write attempt.
func everySituation(visit func(Situation)) {
	bits := 0
	flag := func() bool { b := bits&1 == 1; bits >>= 1; return b }

	for end := Responded; end <= ClientLeft; end++ {
		for _, m := range []protocol.Outcome{"", protocol.NotApplied, protocol.OutcomeUnknown} {
			for _, status := range []int{200, 409, 500, 502, 503, 504} {
				for i := range 1 << 11 {
					bits = i
					s := Situation{Class: Write, Attempt: Attempt{End: end, Status: status, Outcome: m, Sent: flag(), Reused: flag()}}
					s.Repeatable, s.HasAlternative, s.HasTime, s.HasWaited = flag(), flag(), flag(), flag()
					s.HasNumber, s.InDoubtBefore = flag(), flag()
					if end == Responded { // the remaining fields apply only to responses
						s.Attempt.Sent = true
						s.Attempt.Unready, s.Attempt.IsDecided, s.Attempt.SessionExpired = flag(), flag(), flag()
						s.Attempt.IsDecided = s.Attempt.IsDecided && s.HasNumber && !s.Attempt.SessionExpired
						s.Attempt.SessionExpired = s.Attempt.SessionExpired && s.HasNumber &&
							status == 409 && m == protocol.OutcomeUnknown
					}
					visit(s)
				}
			}
		}
	}
}
