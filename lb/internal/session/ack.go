package session

import (
	"strconv"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/protocol"
)

// ackDelay is how long acknowledgements are batched before they are sent in a renewal.
const ackDelay = 100 * time.Millisecond

// MarkDelivered acknowledges the response to a write that will not be retried, so that the cluster
// can discard it. Otherwise the response is stored until the slot is reused, which could take a
// long time. MarkDelivered must be called before Sequence.Release.
func (m *Manager) MarkDelivered(seq Sequence) {
	s := seq.session
	if s == nil {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.delivered) == 0 {
		m.wakeUp()
	}
	s.delivered[seq.Number%s.slots] = seq.Number
}

// scheduleAcks brings the next renewal forward if there are acknowledgements to send, unless we are
// backing off after a failed renewal.
func (s *session) scheduleAcks() {
	s.mu.Lock()
	defer s.mu.Unlock()

	backingOff := s.renewal.delay != 0
	if len(s.delivered) > 0 && !backingOff && time.Until(s.renewal.due) > ackDelay {
		s.renewal.due = time.Now().Add(ackDelay)
	}
}

// pendingAcks returns the sequence numbers to acknowledge, up to the limit for one renewal.
func (s *session) pendingAcks() (numbers []uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, number := range s.delivered {
		if len(numbers) == protocol.MaxDelivered {
			break
		}
		numbers = append(numbers, number)
	}
	return numbers
}

// clearAcks removes acknowledgements that the cluster has received.
func (s *session) clearAcks(numbers []uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, number := range numbers {
		if s.delivered[number%s.slots] == number {
			delete(s.delivered, number%s.slots)
		}
	}
}

// formatNumbers formats numbers as a protocol.HeaderDelivered value.
func formatNumbers(numbers []uint64) string {
	parts := make([]string, len(numbers))
	for i, number := range numbers {
		parts[i] = strconv.FormatUint(number, 10)
	}
	return strings.Join(parts, ",")
}
