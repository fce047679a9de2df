package readindex

import (
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
)

// In each case, the second round of term 7 is one confirmation short of a majority.
func TestRoundCountsOnlyValidConfirmations(t *testing.T) {
	t.Parallel()
	valid := peer.ReadIndexResponse{OK: true, Number: 2, Term: 7}

	for name, tt := range map[string]struct {
		voter string
		resp  peer.ReadIndexResponse
		want  bool
	}{
		"valid":         {"n3", valid, true},
		"rejection":     {"n3", peer.ReadIndexResponse{OK: false, Number: 2, Term: 7}, false},
		"earlier round": {"n3", peer.ReadIndexResponse{OK: true, Number: 1, Term: 7}, false},
		"earlier term":  {"n3", peer.ReadIndexResponse{OK: true, Number: 2, Term: 6}, false},
		"later term":    {"n3", peer.ReadIndexResponse{OK: true, Number: 2, Term: 8}, false},
		"non-voter":     {"n6", valid, false},
		"duplicate":     {"n2", valid, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var l leader
			claim := commitClaim{term: 7, voters: []string{"n2", "n3", "n4", "n5"}, needed: 2}
			l.startRound(claim)
			_, confirmed := l.startRound(claim)

			l.handleResponse("n2", valid)
			l.handleResponse(tt.voter, tt.resp)

			got := false
			select {
			case <-confirmed:
				got = true
			default:
			}
			if got != tt.want {
				t.Errorf("leadership confirmed = %t, want %t", got, tt.want)
			}
		})
	}
}
