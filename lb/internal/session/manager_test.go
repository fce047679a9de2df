package session

import (
	"strings"
	"testing"
	"time"
)

func TestParseSessionRejectsNonPositiveTimeout(t *testing.T) {
	// The last value overflows to 292 years when it is converted to nanoseconds.
	for _, ms := range []string{"0", "-1", "-9223372036855"} {
		body := `{"session":"00112233445566778899aabbccddeeff","slots":1,"timeout_ms":` + ms + `}`
		if s, err := parseSession([]byte(body)); err == nil {
			t.Errorf("timeout_ms %s: got timeout %v, want an error", ms, s.timeout)
		}
	}
}

// Any session that parseSession accepts must have a header-safe ID and a usable timeout.
func FuzzReadSession(f *testing.F) {
	f.Add([]byte(`{"session":"00112233445566778899aabbccddeeff","slots":1024,"timeout_ms":60000}`))
	f.Add([]byte(`{"session":"00112233445566778899AABBCCDDEEFF","slots":18446744073709551615,"timeout_ms":18446744073711}`))
	f.Add([]byte(`{"session":"x\r\n"}`))
	f.Add([]byte(`[]`))

	f.Fuzz(func(t *testing.T, body []byte) {
		s, err := parseSession(body)
		if err != nil {
			return
		}

		if len(s.id) != 32 || strings.Trim(s.id, "0123456789abcdefABCDEF") != "" {
			t.Errorf("%q: session ID = %q, want 32 hex digits", body, s.id)
		}
		if s.slots == 0 || s.slots > maxSlots {
			t.Errorf("%q: session slots = %d, want 1 to %d", body, s.slots, maxSlots)
		}
		if s.timeout < time.Millisecond || s.timeout%time.Millisecond != 0 {
			t.Errorf("%q: timeout = %v, want a positive whole number of milliseconds", body, s.timeout)
		}
	})
}
