package load

import "testing"

// After the end of the load, a client sends no request, even if one is overdue.
func TestStoppedClientsSendNothing(t *testing.T) {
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
			t.Fatalf("after the stop: got %d more requests, want none", sent-1)
		}
	}
}
