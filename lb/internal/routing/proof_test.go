package routing

import (
	"cmp"
	"errors"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
	"go.uber.org/zap"
)

// A fakeRedis is a server that keeps the facts in INFO the way Redis does.
type fakeRedis struct {
	healthcheck.Evidence
	condition string // "" if it answers, or else dead, vanished, frozen or busy
	upstream  string // name of its primary, if it is a replica
	locked    bool   // it has the wrong password for its primary
}

// A redisWorld is a group of servers behind a balancer. At first, a is the primary of b and c, and the
// balancer is running. Its events are:
//
//	b:promote     REPLICAOF NO ONE
//	b:follow-a    REPLICAOF a
//	b:restart     b restarts as an empty primary, between two checks
//	b:reload      b restarts as a primary with its data
//	b:restart-a   b restarts as a replica of a
//	b:locked-a    so does b, with the wrong password; with b:stale-a, it also has an old snapshot
//	b:follow-lb   REPLICAOF the balancer's address; likewise, b:restart-lb
//	d:alias-a     d is another address of a; d:blocked drops its packets, and d:open undoes that
//	b:dead        b is killed; likewise, b:frozen and b:busy. b:wake ends those two
//	b:vanished    b's host dies, and its primary still lists it
//	b:resetstat   CONFIG RESETSTAT
//	stop, start   the balancer stops or starts
//	check         nothing happens, but every server is checked
//	+1s           time passes
//
// Every server is checked after each event. Events that are joined by commas happen between two checks.
type redisWorld struct {
	servers map[string]*fakeRedis
	order   string // of the checks
	nat     bool   // replicas know their primary by an address that the balancer doesn't
	ids     int

	aliases        map[string]string
	blocked        map[string]bool // addresses
	behindBalancer string          // the server that the balancer's address leads to, if any
}

func (w *redisWorld) newID() string {
	w.ids++
	return strconv.Itoa(w.ids)
}

func (w *redisWorld) apply(event string) {
	name, verb, _ := strings.Cut(event, ":")
	verb, upstream, _ := strings.Cut(verb, "-")
	s := w.servers[name]
	start := func(e healthcheck.Evidence) *fakeRedis {
		e.Process, e.History = w.newID(), cmp.Or(e.History, w.newID())
		w.servers[name] = &fakeRedis{Evidence: e, upstream: upstream}
		if w.behindBalancer == name {
			w.behindBalancer = ""
		}
		return w.servers[name]
	}

	switch verb {
	case "promote":
		s.RoleChanges++ // even if s was a primary already
		if s.upstream != "" {
			s.upstream, s.Parent, s.History = "", s.History, w.newID()
		}
	case "follow":
		s.RoleChanges++
		s.upstream = upstream
	case "restart":
		start(healthcheck.Evidence{IsEmpty: true})
	case "reload":
		start(healthcheck.Evidence{Parent: s.History})
	case "locked":
		start(healthcheck.Evidence{IsEmpty: true}).locked = true
	case "stale":
		start(healthcheck.Evidence{History: s.History}).locked = true
	case "alias":
		w.aliases[name] = upstream
	case "blocked", "open":
		w.blocked[name] = verb == "blocked"
	case "resetstat":
		s.RoleChanges, s.HasReceived = 0, false
	case "wake":
		s.condition = ""
	case "dead", "vanished", "frozen", "busy":
		s.condition = verb
	default:
		panic("unknown event " + event)
	}
	w.replicate()
}

func (w *redisWorld) replicate() {
	for _, s := range w.servers {
		if primary := w.linkOf(s); primary != nil {
			s.HasReceived, s.IsEmpty, s.History = true, false, primary.History
		}
	}
}

// linkOf returns the server that s is linked to, or nil.
func (w *redisWorld) linkOf(s *fakeRedis) *fakeRedis {
	primary := w.servers[s.upstream]
	if s.upstream == "lb" {
		primary = w.servers[w.behindBalancer]
	}

	isRunning := func(s *fakeRedis) bool { return s.condition == "" || s.condition == "busy" }
	if primary == nil || s.locked || !isRunning(s) || !isRunning(primary) {
		return nil
	}
	return primary
}

// check returns what the guide's recipe sees.
func (w *redisWorld) check(name string) healthcheck.Observation {
	if w.blocked[name] {
		return parseResult(name, "silent")
	}

	s := w.servers[cmp.Or(w.aliases[name], name)]
	switch s.condition {
	case "dead":
		return parseResult(name, "refused")
	case "frozen", "vanished":
		return parseResult(name, "silent")
	case "busy":
		o := healthcheck.Failure(errors.New("the server answered -BUSY"))
		o.Evidence.Busy = true
		return o
	}

	e := s.Evidence
	e.Claims, e.Linked, e.Upstream = s.upstream == "", w.linkOf(s) != nil, s.upstream
	e.WasReplica = e.HasReceived || e.RoleChanges > 0
	if w.nat && !e.Claims {
		e.Upstream += ".internal"
	}
	for _, other := range w.servers {
		e.HasReplicas = e.HasReplicas || w.linkOf(other) == s || (other.condition == "vanished" && other.upstream == name)
	}
	e.HasLinkedReplica = e.HasReplicas

	o := parseResult(name, "neither")
	if e.Claims {
		o = parseResult(name, "primary")
	} else if e.Linked {
		o = parseResult(name, "replica")
	}
	o.Evidence = e
	return o
}

func (w *redisWorld) setUp() {
	w.servers, w.aliases, w.blocked = make(map[string]*fakeRedis), make(map[string]string), make(map[string]bool)
	for _, event := range []string{"a:restart", "b:restart-a", "c:restart-a"} {
		w.apply(event)
	}
}

// play runs a history. It calls inspect for each step of the form "=WANT".
func (w *redisWorld) play(t *testing.T, history string, inspect func(s *script, want string)) {
	t.Helper()
	w.setUp()

	for life := range strings.SplitSeq(history, "stop") {
		down, up, wasStopped := strings.Cut(life+" ", " start ")
		if !wasStopped {
			down, up = "", life
		}
		w.behindBalancer = ""
		for event := range strings.FieldsSeq(down) {
			w.apply(event)
		}

		runScript(t, scriptConfig(t, "send"), zap.NewNop(), func(s *script) {
			w.checkAll(s)
			for step := range strings.FieldsSeq(up) {
				w.step(s, step, inspect)
			}
		})
	}
}

func (w *redisWorld) step(s *script, step string, inspect func(s *script, want string)) {
	switch {
	case step[0] == '=':
		inspect(s, step[1:])
	case step[0] == '+', strings.HasPrefix(step, "reload="):
		s.do(step)
	case step == "check":
		w.checkAll(s)
	default:
		for event := range strings.SplitSeq(step, ",") {
			w.apply(event)
		}
		w.checkAll(s)
	}
}

func (w *redisWorld) checkAll(s *script) {
	for range 2 {
		for name := range strings.SplitSeq(w.order, "") {
			if be := s.find(name); be != nil {
				s.observe(be, nil, w.check(name))
			}
		}

		writer := s.View().Writer().Name()
		w.behindBalancer = cmp.Or(w.aliases[writer], writer)
		w.replicate()
	}
	synctest.Wait()
}

// playRedis runs a history with every order of checks, with and without NAT.
func playRedis(t *testing.T, history string, inspect func(s *script, want string) (got string)) {
	t.Helper()
	for _, order := range []string{"abcd", "dacb", "bacd", "bcda", "cadb", "dcba"} {
		for _, nat := range []bool{false, true} {
			w, nth := redisWorld{order: order, nat: nat}, 0
			w.play(t, history, func(s *script, want string) {
				nth++
				if got := inspect(s, want); got != want {
					t.Errorf("%s\n(order %s, NAT %t): expectation %d is %q, but got %q", history, order, nat, nth, want, got)
				}
			})
		}
	}
}

// "=b" means that new clients reach b. "=wait" means that they wait, and "=doubt" that the operator is also
// told why.
func TestRedisPrimaryWithBestProofIsServed(t *testing.T) {
	t.Parallel()
	const failover = "a:dead b:promote c:follow-b "
	for name, history := range map[string]string{
		"a replica restarts as a primary":      "b:restart =a a:frozen =doubt +1m =doubt a:wake =a stop start =a",
		"it restarts from its snapshot":        "b:reload =a stop start =a",
		"the only replica does":                "c:dead b:restart =a a:frozen =doubt a:wake =a",
		"a former primary returns":             failover + "a:reload =b b:frozen =doubt b:wake =b stop start =b",
		"an empty server is added":             "stop c:restart start reload=ab =a reload=abc c:wake =a stop start =a",
		"it joins a lone server":               "stop b:dead c:dead start =a b:restart =a",
		"a failover":                           "a:dead =wait b:promote =b",
		"a switchover":                         "b:promote =b c:follow-b =b a:follow-b =b",
		"a switchover back":                    "b:promote c:follow-b a:follow-b a:promote =a",
		"two promotions in a row":              "b:promote c:promote =c",
		"a failover is aborted":                "b:promote =b b:follow-a =a a:frozen =wait a:wake =a",
		"it is aborted after a replica moved":  "b:promote c:follow-b c:follow-a =doubt b:follow-a =a",
		"two servers":                          "c:dead b:promote =b a:dead =b a:reload =b stop start =b",
		"a single server":                      "stop b:dead c:dead start =a a:dead =wait a:reload =a",
		"a new primary restarts with its data": failover + "b:dead b:reload =b",
		"so does one without replicas":         "c:dead a:frozen b:promote b:dead b:reload =b",

		"the balancer starts in a failover":    "stop b:promote start =doubt c:follow-b =b",
		"it starts in a second failover":       failover + "a:restart-b stop c:promote start =doubt a:follow-c =c",
		"it misses a promotion":                "b:restart-a,b:promote =doubt c:follow-b =b",
		"it misses one among two servers":      "c:dead b:restart-a,b:promote =b",
		"it starts after two promotions":       "stop a:dead b:promote c:follow-b c:promote start =c",
		"two primaries without proof":          "stop b:restart c:dead start =doubt +1m =doubt b:follow-a =a",
		"only an outdated primary":             "c:dead b:promote b:dead =doubt +1m =doubt stop start =a",
		"a standby is started as a primary":    "b:dead c:dead a:dead b:reload =doubt reload=b =b",
		"a replica follows a dead server":      "stop a:dead b:restart start =doubt +1m =doubt c:follow-b =b",
		"no proof, and a silent server":        "stop b:frozen c:dead start =doubt +14999ms =doubt +1ms =a",
		"that server is the real primary":      "stop b:promote b:frozen c:dead start +15s =a b:wake =b",
		"proof, and a silent server":           "stop b:frozen start =a",
		"the statistics are reset":             "c:dead a:dead b:promote b:resetstat a:restart =b b:frozen =doubt",
		"a stalled replica is promoted late":   "b:frozen a:dead c:promote =c b:wake,b:promote =c",
		"Sentinel has given up on it":          "b:frozen b:wake,b:promote =doubt b:follow-a =a",
		"a promoted primary's host dies":       failover + "a:restart-b b:frozen a:reload =doubt c:follow-a =a",
		"its replica restarts to follow":       failover + "b:frozen a:reload c:restart-a =doubt +14999ms =doubt +1ms =a b:wake =a",
		"a replica restarts with old settings": failover + "b:reload a:reload c:restart-a =b b:frozen +5s =doubt b:wake =b",
		"and then the primary restarts":        failover + "a:reload c:restart-a b:reload =doubt c:follow-b =b",
		"Sentinel picks a restarted replica":   "b:restart c:follow-b =doubt a:follow-b =b",
		"it picks one after a crash":           "b:restart a:dead =doubt c:follow-b =b",
		"it picks the only server left":        "c:dead b:restart a:dead =doubt +1m =doubt b:promote =b a:reload =b",
		"it does so while the primary stalls":  "c:dead b:restart a:frozen =doubt +1m =doubt b:promote =b a:wake =b",
		"it has given up on that server":       "b:restart b:frozen a:dead c:promote b:wake,b:promote =c",

		"a replica that never synced is reset": "c:locked-a c:promote =a a:frozen =doubt a:wake =a stop start =a",
		"it has an old snapshot":               "c:stale-a c:promote =a stop start =doubt",
		"the balancer misses its reset":        "c:stale-a,c:promote =a",
		"it has restarted as a primary":        "c:restart c:promote =a",
		"the primary fails later":              "c:locked-a c:promote b:dead =a a:dead =doubt c:promote =c",
		"the other replica takes over":         "c:locked-a c:promote a:dead =doubt b:promote =b",
		"the replicas move to it":              "c:locked-a c:promote =a b:follow-c =c",
		"the primary has just died":            "c:locked-a a:dead,c:promote =c",
		"it has just frozen":                   "c:locked-a a:frozen,c:promote =c a:wake =c",
		"it has no linked replica":             "b:dead c:locked-a c:promote =c",
		"it has restarted":                     "c:stale-a a:restart =a c:promote =c",
		"a promoted primary is shielded too":   failover + "a:locked-b a:promote =b",
		"a former primary has yet to sync":     "b:promote c:follow-b a:follow-x a:promote =a",

		"a former primary is promoted again": "c:dead a:frozen b:promote b:dead a:wake =doubt a:promote =a",
		"its successor is frozen":            "c:dead a:frozen b:promote b:frozen a:wake =doubt a:promote =a b:wake =a",
		"its successor has restarted":        "c:dead a:frozen b:promote b:restart a:wake a:promote =a",
		"its successor dies at that moment":  "c:dead b:promote b:dead,a:promote =a",
		"it is promoted as it wakes":         "c:dead a:frozen b:promote b:dead a:wake,a:promote =a",
		"that may be an old command":         "c:dead a:frozen b:promote b:frozen a:wake,a:promote =doubt b:wake =b",
		"its successor is answering":         "c:dead b:promote a:promote =b b:frozen =doubt",
		"they take turns":                    "c:dead b:promote b:frozen a:promote =a a:frozen b:wake b:promote =b",

		"replicas follow the balancer":       "b:follow-lb c:follow-lb a:restart =a a:dead a:reload =a",
		"one of them is down":                "b:follow-lb c:dead a:restart =a",
		"one of them restarts as a primary":  "b:follow-lb c:restart a:restart =a",
		"the new primary restarts":           "b:follow-lb c:follow-lb a:dead b:promote =b b:reload =b",
		"everything starts at once":          "stop a:restart b:restart-lb c:restart-lb start =a",
		"the primary may be the dead server": "stop a:dead b:restart c:restart-lb start =doubt b:promote =b",

		"a busy primary":             "a:busy =a +1m =a a:wake =a",
		"a busy primary has a rival": "b:restart a:busy =doubt a:wake =a",
		"a busy primary is replaced": "a:busy b:promote =b",
		"it is busy at the start":    "stop a:busy start =a +1m =a",
		"a busy replica":             "b:busy =a a:dead =wait",
	} {
		t.Run(name, func(t *testing.T) {
			playRedis(t, history, func(s *script, _ string) string {
				switch v := s.View(); {
				case v.Writer() != nil:
					return v.Writer().Name()
				case v.Doubt != "" && s.Outage(0) == v.Doubt:
					return "doubt"
				}
				return "wait"
			})
		})
	}
}

// Either address may get the clients, so "=a" stands for both.
func TestRedisProcessWithTwoAddressesIsOneClaimant(t *testing.T) {
	t.Parallel()
	const both = "d:alias-a reload=abcd check "
	for name, history := range map[string]string{
		"the balancer starts":         "d:alias-a stop a:frozen start reload=abcd a:wake =a",
		"it restarts":                 both + "a:restart =a a:dead a:reload =a",
		"it restarts alone":           "stop b:dead c:dead start " + both + "a:restart =a a:dead a:reload =a",
		"it stalls":                   both + "b:restart a:frozen =doubt a:wake =a",
		"one address fails":           both + "a:blocked =a a:open d:blocked =a",
		"one address is removed":      both + "b:restart c:dead reload=bcd =a",
		"it is replaced and promoted": both + "b:promote =b a:follow-b c:follow-b a:promote =a",
		"it is outdated at both":      both + "c:dead b:promote b:dead a:blocked =doubt a:promote =a",
	} {
		t.Run(name, func(t *testing.T) {
			playRedis(t, history, func(s *script, _ string) string {
				if s.View().Doubt != "" {
					return "doubt"
				}
				return strings.ReplaceAll(s.View().Writer().Name(), "d", "a")
			})
		})
	}
}

// Operators follow this advice in a hurry, and REPLICAOF erases the server that runs it.
func TestAdviceOnRedisClaimsDoesNotEndangerData(t *testing.T) {
	t.Parallel()
	for history, want := range map[string]string{
		"stop b:restart c:dead start": "connections wait because the proof is equally good for a and b; " +
			"unless Sentinel settles this, compare their data (DBSIZE), then run REPLICAOF HOST PORT on the one to discard, which erases its data",
		"c:dead b:restart a:frozen": "connections wait because b claims to be the primary, but a, which is failing its checks, " +
			"has better proof; if that is gone for good, remove a from the backends",
		"c:dead b:restart a:dead": "connections wait because b claims to be the primary, but it has neither a replica " +
			"nor the latest promotion, and the last primary was a; to accept it anyway, restart the balancer",
	} {
		w := redisWorld{order: "abc"}
		w.play(t, history+" =advice", func(s *script, _ string) {
			if got := s.View().Doubt; got != want {
				t.Errorf("%s:\n got %q\nwant %q", history, got, want)
			}
		})
	}
}

// "=a/abc" means that a keeps its writers, and all three keep their readers.
func TestRedisConnectionsAreClosed(t *testing.T) {
	t.Parallel()
	for name, history := range map[string]string{
		"a stalled primary":     "=a/abc b:restart a:frozen =a/abc +1m =a/abc",
		"a busy primary":        "a:busy +1m =a/abc",
		"a switchover":          "b:promote =b/abc",
		"a doubt":               "b:restart c:follow-b =/abc",
		"a frozen replica":      "b:frozen +9999ms =a/abc +1ms =a/ac b:wake =a/abc",
		"two shorter stalls":    "b:frozen +9s b:wake b:frozen +9s =a/abc",
		"a busy replica":        "b:busy +1m =a/abc",
		"nobody else can serve": "a:frozen b:frozen c:frozen +1m =a/abc a:wake =a/a",
		"a replaced primary":    "a:frozen +5s b:promote =b/abc +5s =b/bc",
	} {
		t.Run(name, func(t *testing.T) {
			playRedis(t, history, func(s *script, _ string) string {
				writers, readers := "", ""
				for _, be := range s.All() {
					if s.View().MustClose(be, arbiter.Writing) == "" {
						writers += be.Name()
					}
					if s.View().MustClose(be, arbiter.Reading) == "" {
						readers += be.Name()
					}
				}
				return writers + "/" + readers
			})
		})
	}
}

func TestOnlyTheRedisPrimaryAndItsReplicasServeReads(t *testing.T) {
	t.Parallel()
	playRedis(t, "=abc b:restart =ac c:restart-b =a c:follow-a =ac", func(s *script, _ string) (readers string) {
		for _, i := range s.View().Readers {
			readers += s.View().Nodes[i].Name()
		}
		return readers
	})
}

// A primary that was paused during a failover still has its proof, and may answer before its successor.
func TestProvenClaimWaitsBrieflyForFirstChecks(t *testing.T) {
	t.Parallel()
	w := redisWorld{order: "ac"}
	w.play(t, "=none +249ms =none +1ms =a", func(s *script, want string) {
		if got := cmp.Or(s.View().Writer().Name(), "none"); got != want {
			t.Errorf("the leader is %s, want %s", got, want)
		}
	})
}

// The stall was too short for a check to time out.
func TestPromotionThatWasOvertakenDoesNotWin(t *testing.T) {
	t.Parallel()
	w := redisWorld{order: "abc"}
	w.play(t, "=overtake", func(s *script, _ string) {
		for _, name := range []string{"c", "b"} {
			w.apply(name + ":promote")
			s.observe(s.find(name), nil, w.check(name))
		}
		if got := s.View().Writer().Name(); got != "c" {
			t.Errorf("the leader is %q, want c", got)
		}
	})
}

func TestChecksThatLoseTheirEvidenceFallBackToOrderOfClaims(t *testing.T) {
	t.Parallel()
	w := redisWorld{order: "abc"}
	w.play(t, "=reloaded", func(s *script, _ string) {
		for event := range strings.FieldsSeq("a=primary b=replica c=replica b=primary") {
			s.do(event)
		}
		if got := s.View().Writer().Name(); got != "b" {
			t.Errorf("the leader is %q, want b", got)
		}
	})
}
