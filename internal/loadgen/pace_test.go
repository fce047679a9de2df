package loadgen

import "testing"

// Once the load is stopped, a client must not send another request, even if one is overdue.
func TestLoadGeneratorSendsNothingAfterBeingStopped(t *testing.T) {
	t.Parallel()
	for range 100 {
		l := &Load{Profile: Profile{Writers: 1}, stop: make(chan struct{})}
		sent := 0
		l.pace(0, 1, nil, func() {
			if sent++; sent == 1 {
				close(l.stop)
			}
		})
		if sent != 1 {
			t.Fatalf("load generator sent %d requests after being stopped, want 0", sent-1)
		}
	}
}
