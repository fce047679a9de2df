package engine

import "testing"

func TestConflictPrefixHidesTheEndOfTheKey(t *testing.T) {
	t.Parallel()
	for key, want := range map[string]string{
		"app/sessions/secret": "app/sessions/",
		"session:secret":      "",
		"":                    "",
	} {
		if got := (Conflicts{lastKey: key}).Prefix(); got != want {
			t.Errorf("Prefix of %q = %q, want %q", key, got, want)
		}
	}
}
