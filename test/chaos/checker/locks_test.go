package checker

import (
	"testing"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

func TestCheckerDetectsLockViolations(t *testing.T) {
	t.Parallel()
	op := func(kind history.Kind, tag string, call time.Duration) history.Op {
		return history.Op{Key: "a", Kind: kind, ETag: tag, Result: history.OK, Call: call, Return: call + 10}
	}

	for name, tt := range map[string]struct {
		other history.Op
		valid bool
	}{
		"next holder after the TTL":  {op(history.CAS, `"9"`, 100+LockTTL), true},
		"next holder within the TTL": {op(history.CAS, `"9"`, 200), false},
		"token decreases":            {op(history.CAS, `"3"`, 2*LockTTL), false},
		"lock is seen":               {op(history.Read, `"5"`, 200), true},
		"lock is not yet visible":    {op(history.Read, "", 105), true},
		"lock is gone too early":     {op(history.Read, "", 200), false},
		"lock has expired":           {op(history.Read, "", 100+LockTTL), true},
		"earlier holder is seen":     {op(history.Read, `"3"`, 200), false},
	} {
		f := Locks(history.History{op(history.CAS, `"5"`, 100), tt.other})
		wantValid(t, name, f, tt.valid)
	}
}
