package engine

import "testing"

func TestTransactionConflictRevealsOnlyPrefixOfKey(t *testing.T) {
	t.Parallel()
	for key, want := range map[string]string{
		"app/sessions/secret": "app/sessions/",
		"session:secret":      "",
		"":                    "",
	} {
		if got := (Conflicts{lastKey: key}).Prefix(); got != want {
			t.Errorf("prefix reported for a conflict on key %q = %q, want %q", key, got, want)
		}
	}
}
