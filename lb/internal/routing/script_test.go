package routing

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
	"go.uber.org/zap"
)

// A script runs a Registry in virtual time, with backends named a, b, c and so on. Its events are:
//
//	a=RESULT     a health check of a ends; see parseResult
//	a:quorum     a passes the stand-in path from now on; a:cutoff undoes that
//	a:blocked    a's client port refuses connections from now on, and one fails; a:open undoes that
//	a:tokens     a rejects unknown tokens from now on; a:public undoes that
//	a:stuck      a cannot serve reads from now on, and rejects one; a:unstuck undoes that
//	a:slow       a takes 2 s for a read from now on, and is probed
//	a:suspect    a request contradicts a's last report
//	a:drain      an operator drains a; a:resume undoes that
//	reload=ab    the backends are now a and b
//	+1s          time passes
type script struct {
	*Registry
	seen []*Backend // including removed ones

	factsMu sync.Mutex
	facts   map[string]bool // such as "a:quorum"
}

// scriptConfig returns the settings for a list of words such as "service stand-in".
func scriptConfig(t *testing.T, settings string) Config {
	t.Helper()
	cfg := threeBackends()
	for word := range strings.FieldsSeq(settings) {
		switch word {
		case "nodes":
			cfg.Discover = true
		case "tokens":
			cfg.Tokens = openTokens(t)
		case "service":
			cfg.Checks.PrimaryPath = healthcheck.PathPrimary
		case "no-replica-path":
			cfg.Checks.ReplicaPath = ""
		case "stand-in":
			cfg.Checks.StandInPath = "/health"
		case "send", "redis":
			cfg.Checks.PrimarySend = `INFO\r\n`
			cfg.Checks.ReplicaMatch = []string{"^role:slave"}
		default:
			t.Fatalf("unknown setting %q", word)
		}
	}
	return cfg
}

// openTokens returns a tokens file that grants nothing to anonymous clients.
func openTokens(t *testing.T) *access.Tokens {
	t.Helper()
	line, _, err := access.New("app", "admin")
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(path, []byte(line+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	tokens, err := access.Open(path, time.Now, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	return tokens
}

// runScript calls f in a synctest bubble.
func runScript(t *testing.T, cfg Config, log *zap.Logger, f func(*script)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		s := &script{Registry: New(ctx, cfg, log), facts: make(map[string]bool)}
		s.prober = s
		s.seen = s.All()
		s.wg.Go(s.sweepEverySecond)
		defer s.Wait()
		defer cancel()

		f(s)
	})
}

// do applies an event, and waits for the Registry to react.
func (s *script) do(event string) {
	name, verb, _ := strings.Cut(event, ":")
	names, isReload := strings.CutPrefix(event, "reload=")
	switch be := s.find(event[:1]); {
	case event[0] == '+':
		d, _ := time.ParseDuration(event)
		<-time.After(d)
	case isReload:
		cfg := s.cfg
		cfg.Backends = nil
		for name := range strings.SplitSeq(names, "") {
			cfg.Backends = append(cfg.Backends, Address{HTTP: name, Health: name + "h"})
		}
		s.Reload(cfg)
	case be == nil: // it is not a backend at the moment
	case verb == "":
		s.play(event)
	case verb == "suspect":
		s.Suspect(be, errors.New("it refused a write"))
	case verb == "drain", verb == "resume":
		s.Drain(name, verb == "drain")
	default:
		s.setFact(name, verb)
		switch verb {
		case "blocked":
			s.CheckPort(be)
		case "slow":
			s.Probe(be, 0)
		case "stuck":
			s.RecordRejectedRead(be)
		}
	}
	synctest.Wait()

	for _, be := range s.All() {
		if !slices.Contains(s.seen, be) {
			s.seen = append(s.seen, be)
		}
	}
}

func (s *script) setFact(name, verb string) {
	s.factsMu.Lock()
	defer s.factsMu.Unlock()

	opposite := map[string]string{"cutoff": "quorum", "open": "blocked", "public": "tokens", "unstuck": "stuck"}[verb]
	s.facts[name+":"+verb] = true
	delete(s.facts, name+":"+opposite)
}

// ask returns a fact about be after about a millisecond. The delay differs by backend and probe, so that
// answers arrive in a fixed order.
func (s *script) ask(ctx context.Context, be *Backend, fact string) bool {
	nth := time.Duration(be.HTTP[0] - 'a' + 1)
	select {
	case <-time.After(time.Millisecond + nth*nth*10007 + time.Duration(len(fact)+int(fact[0]))*13):
	case <-ctx.Done():
	}

	s.factsMu.Lock()
	defer s.factsMu.Unlock()
	return s.facts[be.HTTP+":"+fact]
}

func (s *script) checkPort(ctx context.Context, be *Backend, _ bool) error {
	if s.ask(ctx, be, "blocked") {
		return syscall.ECONNREFUSED
	}
	return nil
}

func (s *script) checkReads(ctx context.Context, be *Backend, _ bool, _ time.Duration) bool {
	if s.ask(ctx, be, "slow") {
		select {
		case <-time.After(2 * time.Second):
		case <-ctx.Done():
		}
	}
	return !s.ask(ctx, be, "stuck")
}

func (s *script) checkStandIn(ctx context.Context, be *Backend, _ string, _ healthcheck.Checks) error {
	if !s.ask(ctx, be, "quorum") {
		return errors.New("/health returned 503")
	}
	return nil
}

func (s *script) askProtection(ctx context.Context, be *Backend) arbiter.Protection {
	if s.ask(ctx, be, "tokens") {
		return arbiter.ProtectionTokens
	}
	return arbiter.ProtectionNone
}

// find returns the backend with the given HTTP address, or nil.
func (r *Registry) find(addr string) *Backend {
	for _, be := range r.All() {
		if be.HTTP == addr {
			return be
		}
	}
	return nil
}

// play feeds r the result of a health check, such as "a=primary".
func (r *Registry) play(event string) {
	name, result, _ := strings.Cut(event, "=")
	r.observe(r.find(name), nil, parseResult(name, result))
}

// parseResult returns the Observation for one of the words below, or for a node's report.
func parseResult(name, result string) healthcheck.Observation {
	if err, ok := map[string]error{
		"neither":  healthcheck.NoRoleError("503"),
		"refused":  syscall.ECONNREFUSED,
		"reset":    syscall.ECONNRESET,
		"silent":   os.ErrDeadlineExceeded,
		"nohost":   syscall.EHOSTUNREACH,
		"stranger": healthcheck.ErrNotNode,
	}[result]; ok {
		return healthcheck.Failure(err)
	}

	report, ok := map[string]healthcheck.Report{
		"primary":  {Primary: true, Ready: true},
		"lonely":   {Primary: true, Ready: true},
		"replica":  {Replica: true, Following: true, Ready: true},
		"follower": {Replica: true, Ready: true}, // the replica path does not exist
	}[result]
	if !ok {
		report = parseNodeReport(name, result)
	}
	return healthcheck.Observation{Status: healthcheck.Up, Report: report, Evidence: healthcheck.Evidence{LacksReplicas: result == "lonely"}}
}

// parseNodeReport parses ROLE@TERM[/CLUSTER][!MEMBERS], in which ROLE is leader, elected, candidate or
// follows-NAME. The defaults are X and abc. Cluster Y is the successor of X, and others are unrelated.
func parseNodeReport(name, text string) healthcheck.Report {
	text, members, _ := strings.Cut(text, "!")
	text, cluster, _ := strings.Cut(text, "/")
	role, term, _ := strings.Cut(text, "@")

	r := healthcheck.Report{ID: name, Cluster: "X", Epoch: text, Deduplicates: true, FromHealthPort: true}
	r.Term, _ = strconv.ParseUint(term, 10, 64)
	if cluster != "" {
		r.Cluster = cluster
	}
	if cluster == "Y" {
		r.After, r.Generation = []string{"X"}, 1
	}
	if members == "" {
		members = "abc"
	}
	for m := range strings.SplitSeq(members, "") {
		r.Members = append(r.Members, healthcheck.Member{ID: m, HTTP: m, Health: m + "h", Raft: m + "r"})
	}

	switch leader, follows := strings.CutPrefix(role, "follows-"); {
	case role == "leader":
		r.Role, r.Primary, r.Ready = healthcheck.RoleLeader, true, true
	case role == "elected":
		r.Role = healthcheck.RoleLeader
	case role == "candidate":
		r.Role = healthcheck.RoleCandidate
	case follows:
		r.Role, r.Replica, r.Following, r.Ready = healthcheck.RoleFollower, true, true, true
		r.Leader.ID = leader
	default:
		panic("unknown result " + text)
	}
	return r
}

// describe summarizes where requests and new connections go, and which open connections are closed.
func (s *script) describe() string {
	v := s.View()
	leader := "none"
	if v.LeaderIndex >= 0 {
		leader = v.Nodes[v.LeaderIndex].Name()
	}
	words := []string{"leader=" + leader}

	if v.LeaderPending {
		words = append(words, "pending")
	}
	if v.HasStandIn() {
		words = append(words, "stand-in="+v.Writer().Name())
	}
	if v.HoldsWriters {
		words = append(words, "holding")
	}
	if v.Cluster != "" {
		words = append(words, "cluster="+v.Cluster)
	}

	readers, avoided := "", ""
	for _, i := range v.Readers {
		readers += v.Nodes[i].Name()
		if v.Nodes[i].Backend.Outlier.Hung() {
			avoided += v.Nodes[i].Name()
		}
	}
	words = append(words, "readers="+readers)
	if avoided != "" {
		words = append(words, "avoided="+avoided)
	}

	for _, n := range v.Nodes {
		if timeout := n.Backend.Timeouts.Raise(0); timeout >= time.Second {
			words = append(words, fmt.Sprintf("timeout(%s)=%v", n.Name(), timeout.Round(time.Second)))
		}
	}

	closed := make(map[string]string)
	for _, be := range s.seen {
		if reason := string(v.MustClose(be, arbiter.Reading)); reason != "" {
			closed["all:"+reason] += be.HTTP
		} else if reason := string(v.MustClose(be, arbiter.Writing)); reason != "" {
			closed["writers:"+reason] += be.HTTP
		}
	}
	for _, kind := range []string{"writers:not_primary", "writers:unreachable", "all:unreachable"} {
		if closed[kind] != "" {
			words = append(words, fmt.Sprintf("close(%s)=%s", kind, closed[kind]))
		}
	}
	return strings.Join(words, " ")
}
