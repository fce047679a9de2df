package retry

import (
	"reflect"
	"slices"
	"testing"

	"github.com/dengine/dengine/internal/protocol"
)

var verdictNames = map[Verdict]string{
	Forward: "Forward", RetrySame: "RetrySame", RetryOther: "RetryOther", Hold: "Hold", Replay: "Replay",
	Resend: "Resend", Withdraw: "Withdraw", Fail: "Fail",
}

func TestRetryDecisionDependsOnResultOfAttempt(t *testing.T) {
	t.Parallel()
	responded := func(status int, outcome protocol.Outcome) Attempt {
		return Attempt{Kind: Responded, Sent: true, Status: status, Outcome: outcome}
	}
	base := Situation{CanResend: true, HasAlternative: true, HasTime: true}
	with := func(c Class, a Attempt, change ...func(*Situation)) Situation {
		s := base
		s.Class, s.Attempt = c, a
		for _, f := range change {
			f(&s)
		}
		return s
	}

	noOther := func(s *Situation) { s.HasAlternative = false }
	late := func(s *Situation) { s.HasTime = false }
	streamed := func(s *Situation) { s.CanResend = false }
	appRequest := func(s *Situation) { s.IsAppRequest = true }
	unready := func(s *Situation) { s.Attempt.Unready = true }
	lostAgain := func(s *Situation) { s.LostAgain = true }
	withSequence := func(s *Situation) { s.CanReplay = true }
	inDoubt := func(s *Situation) { s.CanReplay, s.InDoubtBefore = true, true }
	withdrawing := func(s *Situation) { s.DeclinedBefore = true }
	decided := func(s *Situation) { s.Attempt.Decided = true }

	broken, timedOut := Attempt{Kind: Broken, Sent: true}, Attempt{Kind: TimedOut, Sent: true}
	failedOver := Attempt{Kind: TimedOut, Sent: true, FailedOver: true}
	declined := Attempt{Kind: Responded, Sent: true, Status: 421, Outcome: protocol.NotApplied, Declined: true}
	expired := Attempt{Kind: Responded, Sent: true, Status: 409, Outcome: protocol.OutcomeUnknown, SessionExpired: true}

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
		"write, 503 not applied":                {with(Write, responded(503, protocol.NotApplied), noOther), Hold},
		"write, 503 not applied, late":          {with(Write, responded(503, protocol.NotApplied), noOther, late), Forward},
		"write, 503 not applied, streamed":      {with(Write, responded(503, protocol.NotApplied), streamed), Forward},
		"write, refused":                        {with(Write, Attempt{Kind: Unreachable}, noOther), Hold},
		"write, refused, alternative":           {with(Write, Attempt{Kind: Unreachable}), RetryOther},
		"write, refused, late":                  {with(Write, Attempt{Kind: Unreachable}, late), Fail},
		"write, broke before sending":           {with(Write, Attempt{Kind: Broken}, noOther), Hold},
		"write, stale before sending":           {with(Write, Attempt{Kind: Broken, Reused: true}), RetrySame},
		"write, broke after sending":            {with(Write, Attempt{Kind: Broken, Sent: true}), Fail},
		"write, stale after sending":            {with(Write, Attempt{Kind: Broken, Sent: true, Reused: true}), Fail},
		"write, timed out":                      {with(Write, Attempt{Kind: TimedOut, Sent: true}), Fail},
		"write, client gone":                    {with(Write, Attempt{Kind: ClientGone}), Fail},
		"read, 200":                             {with(Read, responded(200, "")), Forward},
		"read, 404":                             {with(Read, responded(404, "")), Forward},
		"read, 410":                             {with(Read, responded(410, "")), RetryOther},
		"read, 410 everywhere":                  {with(Read, responded(410, ""), noOther), Forward},
		"read, app's own 410":                   {with(Read, responded(410, ""), appRequest), Forward},
		"read, 502":                             {with(Read, responded(502, "")), Forward},
		"read, 503":                             {with(Read, responded(503, "")), RetryOther},
		"read, app's own 503":                   {with(Read, responded(503, ""), appRequest), Forward},
		"read, app's own 503, not applied":      {with(Read, responded(503, protocol.NotApplied), appRequest), RetryOther},
		"read, 503 everywhere":                  {with(Read, responded(503, ""), noOther), Forward},
		"read, 503 everywhere, unready":         {with(Read, responded(503, ""), noOther, unready), Hold},
		"read, 503, late":                       {with(Read, responded(503, ""), late), Forward},
		"read, refused":                         {with(Read, Attempt{Kind: Unreachable}), RetryOther},
		"read, refused everywhere":              {with(Read, Attempt{Kind: Unreachable}, noOther), Hold},
		"read, stale":                           {with(Read, Attempt{Kind: Broken, Sent: true, Reused: true}), RetrySame},
		"read, broke":                           {with(Read, Attempt{Kind: Broken, Sent: true}), RetryOther},
		"read, broke everywhere":                {with(Read, broken, noOther), Hold},
		"read, broke everywhere, late":          {with(Read, broken, noOther, late), Fail},
		"read, broke everywhere, a second time": {with(Read, broken, noOther, lostAgain), Fail},
		"read, lost again, alternative":         {with(Read, broken, lostAgain), RetryOther},
		"read, lost again, then unready":        {with(Read, responded(503, ""), noOther, unready, lostAgain), Forward},
		"read, lost again, then refused":        {with(Read, Attempt{Kind: Unreachable}, noOther, lostAgain), Fail},
		"read, slow":                            {with(Read, timedOut), Fail},
		"read, headers too large":               {with(Read, Attempt{Kind: HeadersTooLarge, Sent: true, Reused: true}), Fail},
		"read, failed over":                     {with(Read, failedOver), RetryOther},
		"read, failed over, alone":              {with(Read, failedOver, noOther), Hold},
		"read, failed over, late":               {with(Read, failedOver, late), Fail},
		"read, body streamed, broke":            {with(Read, Attempt{Kind: Broken, Sent: true}, streamed), Fail},
		"read, body streamed, 503":              {with(Read, responded(503, ""), streamed), Forward},
		"read, client gone":                     {with(Read, Attempt{Kind: ClientGone, Sent: true}), Fail},
		"write, client gone mid-upload":         {with(Write, Attempt{Kind: ClientGone, Sent: true}, streamed), Fail},

		"sequence number, 200":                   {with(Write, responded(200, ""), withSequence, decided), Forward},
		"sequence number, 412":                   {with(Write, responded(412, protocol.NotApplied), withSequence, decided), Forward},
		"sequence number, broke":                 {with(Write, broken, withSequence), Replay},
		"sequence number, broke, stale":          {with(Write, Attempt{Kind: Broken, Sent: true, Reused: true}, withSequence), Replay},
		"sequence number, broke, late":           {with(Write, broken, withSequence, late), Fail},
		"sequence number, broke, streamed":       {with(Write, broken, withSequence, streamed), Fail},
		"sequence number, timed out":             {with(Write, timedOut, withSequence), Replay},
		"sequence number, 504 unknown":           {with(Write, responded(504, protocol.OutcomeUnknown), withSequence), Replay},
		"sequence number, 503 unknown":           {with(Write, responded(503, protocol.OutcomeUnknown), withSequence), Replay},
		"sequence number, 504 unknown, late":     {with(Write, responded(504, protocol.OutcomeUnknown), withSequence, late), Forward},
		"sequence number, 409 unknown":           {with(Write, responded(409, protocol.OutcomeUnknown), withSequence), Forward},
		"sequence number, 503 not applied":       {with(Write, responded(503, protocol.NotApplied), withSequence, noOther), Hold},
		"sequence number, refused":               {with(Write, Attempt{Kind: Unreachable}, withSequence, noOther), Hold},
		"sequence number, session expired":       {with(Write, expired, withSequence, noOther), Hold},
		"sequence number, session expired, late": {with(Write, expired, withSequence, noOther, late), Fail},
		"in doubt, 200":                          {with(Write, responded(200, ""), inDoubt, decided), Forward},
		"in doubt, 412":                          {with(Write, responded(412, protocol.NotApplied), inDoubt, decided), Forward},
		"in doubt, 200 without a number":         {with(Write, responded(200, ""), inDoubt), Forward},
		"in doubt, 413 without a number":         {with(Write, responded(413, protocol.NotApplied), inDoubt), Forward},
		"in doubt, 503 not applied":              {with(Write, responded(503, protocol.NotApplied), inDoubt, noOther), Replay},
		"in doubt, 503 not applied, late":        {with(Write, responded(503, protocol.NotApplied), inDoubt, late), Fail},
		"in doubt, 503 not applied, decided":     {with(Write, responded(503, protocol.NotApplied), inDoubt, decided, noOther), Forward},
		"in doubt, 504 unknown":                  {with(Write, responded(504, protocol.OutcomeUnknown), inDoubt, noOther), Replay},
		"in doubt, refused":                      {with(Write, Attempt{Kind: Unreachable}, inDoubt, noOther), Replay},
		"in doubt, refused, late":                {with(Write, Attempt{Kind: Unreachable}, inDoubt, late), Fail},
		"in doubt, broke":                        {with(Write, broken, inDoubt), Replay},
		"in doubt, stale before sending":         {with(Write, Attempt{Kind: Broken, Reused: true}, inDoubt), Replay},
		"in doubt, session expired":              {with(Write, expired, inDoubt, noOther), Fail},

		"declined":                {with(Write, declined, withSequence), Resend},
		"declined, in doubt":      {with(Write, declined, inDoubt), Withdraw},
		"declined, withdrawn":     {with(Write, declined, inDoubt, withdrawing, decided), Resend},
		"declined, not withdrawn": {with(Write, declined, inDoubt, withdrawing), Fail},
	} {
		if got := Decide(c.in); got != c.want {
			t.Errorf("%s: Decide = %s, want %s", name, verdictNames[got], verdictNames[c.want])
		}
	}
}

// Check exhaustively that a write that may have been executed is only ever resent with its sequence
// number, and that it stays in doubt until there is a result for that number.
func TestRetriesNeverExecuteWriteTwice(t *testing.T) {
	t.Parallel()
	forEachSituation(func(s Situation) {
		a := s.Attempt
		// An attempt is settled if it was not executed or its outcome is known.
		settled := a.Kind == Responded && (a.Outcome == protocol.NotApplied || a.SessionExpired || a.Decided) || !a.Sent
		stillInDoubt := s.InDoubtBefore && !(a.Kind == Responded && a.Decided)

		v := Decide(s)
		switch v {
		case Forward, Fail:
		case Withdraw:
			if !s.CanReplay {
				t.Fatalf("withdrew the number of a write that has none: %+v", s)
			}
		case Replay:
			switch {
			case !s.CanReplay:
				t.Fatalf("replayed a write that has no sequence number: %+v", s)
			case !s.CanResend:
				t.Fatalf("replayed a write whose body cannot be resent: %+v", s)
			case !s.HasTime:
				t.Fatalf("replayed a write after its deadline: %+v", s)
			case a.SessionExpired:
				t.Fatalf("replayed a write whose session has expired: %+v", s)
			}
		default:
			if settled && !stillInDoubt {
				break
			}
			t.Fatalf("retry decision is %s, which could execute the write twice: %+v", verdictNames[v], s)
		}

		if (a.Decided || a.Succeeded()) && !a.Declined && v != Forward {
			t.Fatalf("retry decision is %s, want Forward because the write's outcome is known: %+v", verdictNames[v], s)
		}
		if v == Forward && a.temporarilyRejected() && stillInDoubt {
			t.Fatalf("the client would be told that its write was rejected, but it may have been executed: %+v", s)
		}
		if !s.InDoubt() && (stillInDoubt || !settled && a.Uncertain()) {
			t.Fatalf("the write may have been executed, but is not marked InDoubt: %+v", s)
		}
	})
}

// A new field must be added to forEachSituation, or the branches that depend on it go unchecked.
func TestSituationsCoverEveryField(t *testing.T) {
	t.Parallel()
	situationFields := reflect.VisibleFields(reflect.TypeFor[Situation]())
	attemptFields := reflect.VisibleFields(reflect.TypeFor[Attempt]())

	forEachSituation(func(s Situation) {
		situationFields = keepUnset(situationFields, s)
		attemptFields = keepUnset(attemptFields, s.Attempt)
	})

	for _, f := range slices.Concat(situationFields, attemptFields) {
		t.Errorf("forEachSituation never sets %s", f.Name)
	}
}

// keepUnset returns those of fields that are zero in the struct v.
func keepUnset[T any](fields []reflect.StructField, v T) []reflect.StructField {
	return slices.DeleteFunc(fields, func(f reflect.StructField) bool {
		return !reflect.ValueOf(v).FieldByIndex(f.Index).IsZero()
	})
}

// forEachSituation calls visit with every Situation that can follow a write attempt.
func forEachSituation(visit func(Situation)) {
	s := Situation{Class: Write}
	a := &s.Attempt
	flags := []*bool{
		&a.Sent, &a.Reused, &a.Unready, &a.TableFull, &a.Decided, &a.SessionExpired, &a.FailedOver,
		&s.CanResend, &s.HasAlternative, &s.HasTime, &s.CanReplay, &s.InDoubtBefore,
		&s.IsAppRequest, &s.MayCrashNodes, &s.LostAgain, &s.SentBefore,
	}

	for a.Kind = Responded; a.Kind <= ClientGone; a.Kind++ {
		for _, a.Outcome = range []protocol.Outcome{"", protocol.NotApplied, protocol.OutcomeUnknown} {
			for _, a.Status = range []int{200, 409, 410, 500, 502, 503, 504} {
				for bits := range 1 << len(flags) {
					for i, flag := range flags {
						*flag = bits>>i&1 == 1
					}
					if isPossible(s) {
						visit(s)
					}
				}
			}
		}
	}

	// Only a numbered write can be declined, and the decision depends on few fields.
	s = Situation{Class: Write, CanReplay: true, CanResend: true, IsAppRequest: true}
	*a = Attempt{Kind: Responded, Sent: true, Status: protocol.StatusDeclined, Outcome: protocol.NotApplied, Declined: true}
	for bits := range 1 << 4 {
		for i, flag := range []*bool{&a.Decided, &s.InDoubtBefore, &s.DeclinedBefore, &s.HasTime} {
			*flag = bits>>i&1 == 1
		}
		visit(s)
	}
}

// isPossible reports whether the proxy can produce s after a write attempt.
func isPossible(s Situation) bool {
	a := s.Attempt
	switch {
	case a.Kind != Responded: // these fields describe a response
		return !a.Unready && !a.TableFull && !a.Decided && !a.SessionExpired
	case !a.Sent:
		return false
	case a.Status == 410 && s.HasAlternative:
		return false // Decide would move the write like a read, but the proxy offers writes no alternative
	case a.SessionExpired:
		return s.CanReplay && !a.Decided && a.Status == 409 && a.Outcome == protocol.OutcomeUnknown
	case a.Decided:
		return s.CanReplay
	}
	return true
}
