package main_test

import "testing"

func TestLoadFailsIfEveryRequestFails(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.run(0, "dengine-node token shop read: write: >tokens 2>secret")
	s.up("--nodes 1 --node-arg=--tokens=tokens")

	s.expect(1, "dengine-up load --for 1s", "every request failed")
	s.expect(0, "dengine-up load --for 1s /kv/a", "401")
	s.run(0, "DENGINE_TOKEN=$(grep -o 'dng_[^ ]*' secret | head -1) dengine-up load --for 1s")
}
