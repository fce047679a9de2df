package sim

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/txn"
)

// waits are the ways in which a route can wait for key a to change.
var waits = map[string]func(context.Context, *engine.Node) error{
	"Watch": func(ctx context.Context, n *engine.Node) error { return n.Watch(ctx, false, readAndWait) },
	"View":  func(ctx context.Context, n *engine.Node) error { return n.Watch(ctx, true, readAndWait) },
	"Update": func(ctx context.Context, n *engine.Node) error {
		_, err := n.Update(ctx, engine.DedupID{}, nil, readAndWait)
		return err
	},
	"Update with NotBefore": func(ctx context.Context, n *engine.Node) error {
		_, err := n.Update(ctx, engine.DedupID{}, nil, func(*txn.Tx) error {
			return engine.NotBefore{Time: time.Now().Add(time.Second)}
		})
		return err
	},
	"View with a timeout for heartbeats": func(ctx context.Context, n *engine.Node) error {
		for {
			beat, cancel := context.WithTimeout(ctx, time.Second)
			err := n.Watch(beat, true, readAndWait)
			cancel()
			if !errors.Is(err, context.DeadlineExceeded) {
				return err
			}
		}
	},
}

func readAndWait(tx *txn.Tx) error {
	tx.Get("a")
	return engine.ErrNotYet
}

// startWaiting runs wait on host until the scenario ends. mark turns its context into a caller's.
func (c *cluster) startWaiting(host int, wait string, mark func(context.Context) context.Context) <-chan error {
	n := c.node(host)
	ended := make(chan error, 1)
	go func() { ended <- waits[wait](mark(n.Context()), n) }()
	return ended
}

func TestClientStopsWaitingOnNodeThatLostTouch(t *testing.T) {
	t.Parallel()
	faults := map[string]func(c *cluster, leader, follower int) (victim int, inject func()){
		"follower": func(c *cluster, _, follower int) (int, func()) {
			return follower, func() { c.partition(follower, c.initialMembers()...) }
		},
		"leader": func(c *cluster, leader, _ int) (int, func()) {
			return leader, func() { c.partition(leader, c.initialMembers()...) }
		},
		"one way": func(c *cluster, _, follower int) (int, func()) {
			return follower, func() { c.cut(follower, c.initialMembers()...) }
		},
	}

	for name, fault := range faults {
		run(t, name, options{}, func(c *cluster) {
			victim, inject := fault(c, c.leader(), c.followers()[0])
			ended := make(map[string]<-chan error)
			for wait := range waits {
				ended[wait] = c.startWaiting(victim, wait, engine.ForClient)
			}
			time.Sleep(5500 * ms)

			inject()
			time.Sleep(2 * time.Second)
			for wait, result := range ended {
				if len(result) > 0 {
					c.t.Fatalf("%s returned %v within 2 s of the fault", wait, <-result)
				}
			}

			time.Sleep(2 * time.Second)
			for wait, result := range ended {
				if len(result) == 0 {
					c.t.Errorf("%s is still waiting 4 s after the fault", wait)
				} else if err := <-result; !errors.Is(err, consensus.ErrNotApplied) {
					c.t.Errorf("%s returned %v, want ErrNotApplied", wait, err)
				}
			}

			c.heal()
			again := c.startWaiting(victim, "Watch", engine.ForClient)
			time.Sleep(time.Minute)
			if len(again) > 0 {
				c.t.Errorf("Watch on the reconnected node returned %v", <-again)
			}
		})
	}
}

func TestWorkWithoutClientKeepsWaitingOnNodeThatLostTouch(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		request, finish := context.WithCancel(context.Background())
		defer finish()
		callers := map[string]func(context.Context) context.Context{
			"task":                  func(ctx context.Context) context.Context { return ctx },
			"detached from request": func(ctx context.Context) context.Context { return context.WithoutCancel(engine.ForClient(ctx)) },
			"outlives its request": func(context.Context) context.Context {
				ctx, cancel := context.WithCancel(context.WithoutCancel(engine.ForClient(request)))
				c.t.Cleanup(cancel)
				return ctx
			},
		}

		follower := c.followers()[0]
		ended := make(map[string]<-chan error)
		for name, mark := range callers {
			ended[name] = c.startWaiting(follower, "Watch", mark)
		}
		time.Sleep(time.Second)

		finish()
		c.partition(follower, c.initialMembers()...)
		time.Sleep(time.Minute)
		for name, result := range ended {
			if len(result) > 0 {
				c.t.Errorf("%s: Watch returned %v", name, <-result)
			}
		}
	})
}

func TestClientKeepsWaitingThroughChangeOfLeader(t *testing.T) {
	t.Parallel()
	events := map[string]func(c *cluster, leader int){
		"crash":     func(c *cluster, leader int) { c.kill(leader) },
		"dead host": func(c *cluster, leader int) { c.killHost(leader) },
		"pause":     func(c *cluster, leader int) { c.pause(leader, time.Second) },
		"transfer": func(c *cluster, leader int) {
			c.must(c.node(leader).Group.TransferLeadership(context.Background(), ""))
		},
	}

	for name, event := range events {
		for _, roundTrip := range []time.Duration{200 * time.Microsecond, 100 * ms, 600 * ms} {
			if name == "transfer" && roundTrip > 100*ms {
				continue // at the default heartbeat timeout, the leader refuses it
			}
			run(t, fmt.Sprint(name, " with round trips of ", roundTrip), options{net: conditions{roundTrip: roundTrip}}, func(c *cluster) {
				leader := c.leader()
				c.awaitReady(time.Minute, c.initialMembers()...)
				time.Sleep(5 * time.Second)
				var ended []<-chan error
				for _, follower := range c.followers() {
					ended = append(ended, c.startWaiting(follower, "Watch", engine.ForClient))
				}
				time.Sleep(5 * time.Second)

				event(c, leader)
				time.Sleep(30 * time.Second)
				for _, result := range ended {
					if len(result) > 0 {
						c.t.Errorf("Watch returned %v", <-result)
					}
				}
			})
		}
	}
}

func TestLatePacketsDoNotMakeCutOffNodeReady(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"follower", "restarted follower", "leader"} {
		for _, delay := range []time.Duration{500 * ms, 1500 * ms, 3 * time.Second} {
			run(t, fmt.Sprint(role, " after ", delay), options{}, func(c *cluster) {
				c.awaitReady(time.Minute, c.initialMembers()...)
				time.Sleep(5 * time.Second)
				victim := c.followers()[0]
				switch role {
				case "leader":
					victim = c.leader()
				case "restarted follower": // it is cut off before its first probe of the leader
					c.kill(victim)
					c.start(victim)
					c.awaitReady(time.Minute, victim)
				}

				// What the others have sent in the meantime arrives with its next retransmission.
				c.partition(victim, c.initialMembers()...)
				time.Sleep(delay)
				c.heal()
				c.cut(victim, c.initialMembers()...)

				time.Sleep(1400*ms - delay)
				for range 200 {
					if c.node(victim).Group.Report().Ready {
						c.t.Fatal("the node is ready although it cannot reach the others")
					}
					time.Sleep(50 * ms)
				}

				c.heal()
				c.awaitReady(10*time.Second, victim)
			})
		}
	}
}
