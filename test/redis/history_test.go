package redis_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/redis"
)

// The default seed has a replica that restarts as a primary.
var (
	firstSeed = flag.Uint64("seed", 6, "seed of the first history; timing still varies between runs")
	histories = flag.Int("histories", 1, fmt.Sprintf("number of histories, of %d events each", eventsPerHistory))
	programs  = flag.String("programs", "", "directory with another dengine-lb, for the random events")
)

const (
	eventsPerHistory = 8

	// patience is how long a client waits before the next one tries.
	patience = 300 * time.Millisecond
	// noticeTime is how long clients may still reach a server that Sentinel no longer names. The balancer
	// only finds out with its next check.
	noticeTime = 500 * time.Millisecond
	// settledPatience is how long a client may wait once Sentinel has settled. It allows for a busy
	// machine, but not for one of the balancer's timeouts.
	settledPatience = 2500 * time.Millisecond
)

// Throughout, a new client either waits or reaches a server that Sentinel names or is promoting. If Sentinel
// names a replica, its primary counts too. Once Sentinel has settled, no client waits.
func TestBalancerFollowsSentinelThroughRandomEvents(t *testing.T) {
	t.Parallel()
	for i := range uint64(*histories) {
		seed := *firstSeed + i
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			h := startHistory(t)

			servers := h.settle()
			for _, ep := range randomEpisodes(seed, eventsPerHistory) {
				h.play(ep, servers)
				servers = h.settle()
			}
		})
	}
}

// A Sentinel that has yet to hear of a promotion can take the new primary for a false one, and undo it. All
// Sentinels then name a replica for a while, and only the old primary takes writes.
func TestWritesSurviveWhenSentinelUndoesPromotion(t *testing.T) {
	t.Parallel()
	h := startHistory(t)
	old := h.settle()[0]

	h.switchOver(event{})
	var promoted *harness.Process
	harness.Eventually(t, "a promotion", func() error {
		addr := do(t, h.cluster.Sentinels[0].HTTP, "SENTINEL GET-MASTER-ADDR-BY-NAME "+redis.Group)
		_, port, _ := strings.Cut(addr, "\n")
		if promoted = serverAt(h.cluster, port); promoted == old {
			return errors.New("the old primary is still named")
		}
		return nil
	})
	do(t, promoted.HTTP, "REPLICAOF "+strings.Replace(old.HTTP, ":", " ", 1))

	harness.Eventually(t, "a write through the balancer", func() error {
		_, err := redis.Do(h.balancer.HTTP, "SET during the-confusion")
		return err
	})
	if got := do(t, old.HTTP, "GET during"); got != "the-confusion" {
		t.Fatalf("the old primary has %q, so the write went elsewhere", got)
	}

	h.settle()
	if got := do(t, h.balancer.HTTP, "GET during"); got != "the-confusion" {
		t.Errorf("once Sentinel has settled, the key is %q", got)
	}
}

// A history is a cluster with three Sentinels, its balancer, and a client that keeps connecting.
type history struct {
	t        *testing.T
	cluster  *redis.Cluster
	balancer *harness.Process
}

func startHistory(t *testing.T) *history {
	t.Helper()
	c := startWithSentinels(t, 3)
	c.Programs = *programs
	hurry(t, c)

	h := &history{t: t, cluster: c, balancer: startBalancer(t, c).Process}

	var wg sync.WaitGroup
	wg.Go(func() {
		if err := h.watchClients(t.Context()); err != nil {
			h.note("WRONG: %v", err)
			t.Fail()
		}
	})
	t.Cleanup(wg.Wait)
	return h
}

// note logs a step with the time, to match it with the processes' logs.
func (h *history) note(format string, args ...any) {
	h.t.Helper()
	h.t.Log(time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
}

// reach returns the name of the server that a new client reaches.
func (h *history) reach(timeout time.Duration) (string, error) {
	conn, err := redis.Dial(h.balancer.HTTP, timeout)
	if err != nil {
		return "", err
	}
	defer conn.Close()

	reply, err := conn.Do("CONFIG GET port")
	if err != nil {
		return "", err
	}
	return serverAt(h.cluster, strings.TrimPrefix(reply, "port\n")).Name, nil
}

// watchClients connects again and again until ctx is done or a client reaches a wrong server.
func (h *history) watchClients(ctx context.Context) error {
	droppedAt := map[string]time.Time{} // when Sentinel was first seen not to name a server any more
	var named []string
	var previous string
	for tick := time.Tick(40 * time.Millisecond); ctx.Err() == nil; <-tick {
		start := time.Now()
		reached, _ := h.reach(patience) // a client also fails if its server or the balancer has just been killed

		// Ask afterwards, because the client may have waited for a promotion.
		names, err := namedServers(h.cluster)
		if err != nil {
			return err
		}
		if reached != "" && !slices.Contains(names, reached) && h.feedsAny(reached, names) {
			names = append(names, reached)
		}
		for _, name := range named {
			droppedAt[name] = time.Now()
		}
		named = names

		if state := fmt.Sprintf("clients reach %q, and Sentinel names %v", reached, names); state != previous {
			h.note("    %s", state)
			previous = state
		}
		if reached != "" && !slices.Contains(names, reached) && start.Sub(droppedAt[reached]) > noticeTime {
			return fmt.Errorf("a client reached %s, but Sentinel names %v", reached, names)
		}
	}
	return nil
}

// feedsAny reports whether the server called name is a primary, and one of the others is its replica.
func (h *history) feedsAny(name string, others []string) bool {
	roles := map[string]string{}
	var upstream string
	for _, p := range h.cluster.Servers {
		if p.Name == name {
			upstream = "slave\n" + strings.Replace(p.HTTP, ":", "\n", 1) + "\n"
		}
		if conn, err := redis.Dial(p.HTTP, patience); err == nil { // a server that is stalled or dead has no role
			roles[p.Name], _ = conn.Do("ROLE")
			conn.Close()
		}
	}
	return strings.HasPrefix(roles[name], "master") &&
		slices.ContainsFunc(others, func(other string) bool { return strings.HasPrefix(roles[other], upstream) })
}

// settle waits until Sentinel has settled, and checks that a client is served then. It returns the servers,
// with the primary first.
func (h *history) settle() []*harness.Process {
	h.t.Helper()
	var primary *harness.Process
	harness.Eventually(h.t, "Sentinel to settle", func() (err error) {
		if h.t.Failed() {
			h.t.FailNow()
		}
		if primary, err = settledPrimary(h.cluster); err != nil {
			time.Sleep(patience / 3) // each attempt takes seven connections
			return err
		}

		reached, clientErr := h.reach(settledPatience)
		if again, err := settledPrimary(h.cluster); again != primary {
			return errors.Join(errors.New("another failover has begun"), err)
		}
		if clientErr != nil {
			h.note("WRONG: Sentinel has settled on %s, but a client got: %v", primary.Name, clientErr)
			h.t.FailNow()
		}
		if reached != primary.Name {
			return fmt.Errorf("a client reached %s", reached) // watchClients allows that for noticeTime
		}
		return nil
	})

	h.note("settled on %s", primary.Name)
	replicas := slices.DeleteFunc(slices.Clone(h.cluster.Servers), func(p *harness.Process) bool { return p == primary })
	return append([]*harness.Process{primary}, replicas...)
}
