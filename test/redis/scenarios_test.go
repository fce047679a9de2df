package redis_test

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/redis"
)

// A scenario is an event of several steps, which is not combined with others.
const (
	brokenReplicaReset eventKind = "reset of a replica that never synced"
	secondAddress      eventKind = "second address for the primary"
	promotedAgain      eventKind = "promotion of a former primary"
	followingBalancer  eventKind = "restart of a primary whose replicas follow the balancer"
)

// scenarios has the function that plays each one. Its servers have the primary first.
var scenarios = map[eventKind]func(h *history, servers []*harness.Process){
	brokenReplicaReset: (*history).resetBrokenReplica,
	secondAddress:      (*history).addSecondAddress,
	promotedAgain:      (*history).promoteFormerPrimary,
	followingBalancer:  (*history).restartBehindBalancer,
}

// lonePatience is how long a client may wait for a primary that has no replica, which adds 3 s.
const lonePatience = 3*time.Second + settledPatience

// resetBrokenReplica runs REPLICAOF NO ONE on an empty replica that has the wrong password.
func (h *history) resetBrokenReplica(servers []*harness.Process) {
	h.restartBalancer() // so that it doesn't matter whether the primary has restarted, which would let the replica win
	h.mustReach(servers[0], settledPatience)

	broken := servers[1]
	h.stop(event{target: 1}, servers)
	h.cluster.AddSetting(broken, "masterauth mistyped")
	h.start(broken)
	time.Sleep(patience)

	do(h.t, broken.HTTP, "REPLICAOF NO ONE")
	time.Sleep(noticeTime)
	h.mustReach(servers[0], settledPatience)

	do(h.t, broken.HTTP, "CONFIG SET masterauth "+redis.Password)
	h.follow(broken, servers[0])
	do(h.t, broken.HTTP, "CONFIG REWRITE")
}

// addSecondAddress restarts the balancer with a further backend for the primary's process, which stays for the
// rest of the history.
func (h *history) addSecondAddress(servers []*harness.Process) {
	h.cluster.AddSecondAddress(h.balancer, servers[0])
	h.restartBalancer()
}

// promoteFormerPrimary leaves Sentinel with no choice but the primary that it has just replaced.
func (h *history) promoteFormerPrimary(servers []*harness.Process) {
	former, successor, spare := servers[0], servers[1], servers[2]
	spare.Kill()
	former.Signal(syscall.SIGSTOP)
	h.waitUntilNamed(successor)

	successor.Kill()
	former.Signal(syscall.SIGCONT)
	h.waitUntilNamed(former)
	h.mustReach(former, lonePatience)

	for _, p := range []*harness.Process{successor, spare} {
		h.cluster.SetReplicaOf(p, former)
		h.start(p)
	}
}

// restartBehindBalancer restarts the primary while its replicas can only reach it through the balancer.
func (h *history) restartBehindBalancer(servers []*harness.Process) {
	for _, replica := range servers[1:] {
		h.follow(replica, h.balancer)
	}
	h.restartBetweenChecks(event{replicaOf: noReplicaOf}, servers)

	time.Sleep(noticeTime)
	h.mustReach(servers[0], lonePatience) // Sentinel takes 10 s to correct the replicas
	for _, replica := range servers[1:] {
		h.follow(replica, servers[0])
	}
}

func (h *history) follow(replica, primary *harness.Process) {
	h.t.Helper()
	do(h.t, replica.HTTP, "REPLICAOF "+strings.Replace(primary.HTTP, ":", " ", 1))
}

// waitUntilNamed waits until every Sentinel calls p the primary.
func (h *history) waitUntilNamed(p *harness.Process) {
	h.t.Helper()
	harness.Eventually(h.t, "Sentinel to name "+p.Name, func() error {
		names, err := namedServers(h.cluster)
		if err == nil && !slices.Equal(names, []string{p.Name}) {
			time.Sleep(patience / 3) // each attempt takes six connections
			return fmt.Errorf("it names %v", names)
		}
		return err
	})
}

// mustReach fails the test unless a new client reaches p in time.
func (h *history) mustReach(p *harness.Process, timeout time.Duration) {
	h.t.Helper()
	if reached, err := h.reach(timeout); reached != p.Name {
		h.note("WRONG: a client should reach %s, but reached %q: %v", p.Name, reached, err)
		h.t.FailNow()
	}
}
