package main_test

import "testing"

func TestGrownClusterIsReadyOnceNewNodesHaveTheirRole(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ flags, want string }{
		"voters":             {"", "3 of 3 voters"},
		"permanent learners": {"--node-arg=--learner", "1 of 1 voter"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSession(t)
			s.up("--nodes 1 --data-dir data")
			s.run(0, "dengine-up down")

			s.expect(0, startKept+" --nodes 3 "+tt.flags+" && dengine-up status", tt.want)
		})
	}
}
