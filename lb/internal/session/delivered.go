package session

import (
	"strconv"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/protocol"
)

// deliveryDelay is how long the numbers of delivered responses are collected for one renewal.
const deliveryDelay = 100 * time.Millisecond

// NoteDelivered lets the cluster free the response to a write that is not sent again. Otherwise, the
// cluster keeps the response until the next write in its slot, which may not come for a long time.
// Call it before Sequence.Release.
func (k *Keeper) NoteDelivered(seq Sequence) {
	s := seq.session
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.delivered) == 0 {
		k.recheck()
	}
	s.delivered[seq.Number%s.size] = seq.Number
}

// hastenRenewal makes the next renewal due soon if it has numbers to report. It leaves the pause after
// a failed renewal as it is.
func (s *session) hastenRenewal() {
	s.mu.Lock()
	defer s.mu.Unlock()
	isRetrying := s.renewal.pause != 0
	if len(s.delivered) > 0 && !isRetrying && time.Until(s.renewal.due) > deliveryDelay {
		s.renewal.due = time.Now().Add(deliveryDelay)
	}
}

// unreported returns as many numbers of delivered responses as one renewal can report.
func (s *session) unreported() (numbers []uint64) {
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

// noteReported forgets numbers that the cluster has received.
func (s *session) noteReported(numbers []uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, number := range numbers {
		if s.delivered[number%s.size] == number {
			delete(s.delivered, number%s.size)
		}
	}
}

// formatNumbers returns the value of protocol.HeaderDelivered.
func formatNumbers(numbers []uint64) string {
	texts := make([]string, len(numbers))
	for i, number := range numbers {
		texts[i] = strconv.FormatUint(number, 10)
	}
	return strings.Join(texts, ",")
}
