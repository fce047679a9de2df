package checker

import (
	"testing"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

func TestLocks(t *testing.T) {
	t.Parallel()
	at := func(kind history.Kind, tag string, call time.Duration) history.Op {
		return history.Op{Key: "a", Kind: kind, Tag: tag, Result: history.OK, Call: call, Return: call + 10}
	}

	for name, c := range map[string]struct {
		other history.Op
		good  bool
	}{
		"next holder after the TTL":  {at(history.CAS, `"9"`, 100+LockTTL), true},
		"next holder within the TTL": {at(history.CAS, `"9"`, 200), false},
		"token decreases":            {at(history.CAS, `"3"`, 2*LockTTL), false},
		"lock is seen":               {at(history.Read, `"5"`, 200), true},
		"lock is not yet visible":    {at(history.Read, "", 105), true},
		"lock is gone too early":     {at(history.Read, "", 200), false},
		"lock has expired":           {at(history.Read, "", 100+LockTTL), true},
		"earlier holder is seen":     {at(history.Read, `"3"`, 200), false},
	} {
		f := Locks(history.History{at(history.CAS, `"5"`, 100), c.other})
		wantValid(t, name, f, c.good)
	}
}
