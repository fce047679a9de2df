package lb_test

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
)

// A member simulates a server whose replicas forward writes. It answers a write with its name.
type member struct {
	name           string
	client, health *httptest.Server
	role           atomic.Value // string; checks hang while it is "frozen"
	hasQuorum      atomic.Bool
	quorumChecks   atomic.Int64
	roleChecks     atomic.Int64
}

func startMember(t *testing.T, name, role string) *member {
	t.Helper()
	m := &member{name: name}
	m.role.Store(role)
	m.hasQuorum.Store(true)

	// Once this port is closed, it must stay closed, but the kernel could give an ephemeral one to another test.
	ln, err := net.Listen("tcp", harness.FreePorts(t, 1)[0])
	if err != nil {
		t.Fatal(err)
	}
	answer := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, name) })
	m.client = &httptest.Server{Listener: ln, Config: &http.Server{Handler: answer}}
	m.client.Start()
	t.Cleanup(m.client.Close)
	m.health = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch role := m.role.Load().(string); {
		case role == "frozen":
			<-r.Context().Done()
		case r.URL.Path == "/role":
			m.roleChecks.Add(1)
			_, _ = io.WriteString(w, role)
		default:
			if !m.hasQuorum.Load() {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
			m.quorumChecks.Add(1)
		}
	}))
	t.Cleanup(m.health.Close)
	return m
}

// waitForCount waits until a counter has grown by n.
func waitForCount(t *testing.T, counter *atomic.Int64, n int64) {
	t.Helper()
	want := counter.Load() + n
	eventually(t, "more checks", func() bool { return counter.Load() >= want })
}

func standInConfig(tcp bool, members ...*member) lb.Config {
	cfg := config()
	cfg.TCP = tcp
	cfg.Checks.PrimaryPath, cfg.Checks.PrimaryMatch = "/role", []string{"leader"}
	cfg.Checks.ReplicaPath, cfg.Checks.ReplicaMatch = "/role", []string{"follower"}
	cfg.Checks.StandInPath = "/quorum"
	cfg.Checks.Interval, cfg.Checks.Timeout = 20*time.Millisecond, 2*time.Second
	for _, m := range members {
		cfg.Backends = append(cfg.Backends, lb.Backend{ID: m.name, HTTP: m.client.Listener.Addr().String(), Health: m.health.Listener.Addr().String()})
	}
	return cfg
}

func TestReplicaStandsInOnlyWithQuorum(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ tcp, keepsHealthPort bool }{
		"requests":                            {false, false},
		"connections":                         {true, false},
		"requests with a live health port":    {false, true},
		"connections with a live health port": {true, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := startMember(t, "a", "leader"), startMember(t, "b", "follower")
			bal := startBalancer(t, standInConfig(tt.tcp, a, b))
			bal.waitForView(t, 2, "a")
			post := func() <-chan response {
				return doAsync(client(t), "POST", bal.url("/"), "x", "Connection", "close")
			}
			wantOK(t, await(t, post()), "a")

			b.hasQuorum.Store(false)
			a.client.Close()
			if !tt.keepsHealthPort {
				a.health.Close()
			}
			held := post()
			waitForCount(t, &b.quorumChecks, 3)
			wantEqual(t, "attempts on b without a quorum", bal.Status().Backends[1].Requests, 0)

			b.hasQuorum.Store(true)
			wantOK(t, await(t, held), "b")
			wantContains(t, "warnings", strings.Join(bal.Status().Warnings, "\n"), "writes go to the replica b")

			b.hasQuorum.Store(false)
			waitForCount(t, &b.quorumChecks, 2)
			held = post()
			waitForCount(t, &b.quorumChecks, 2)
			wantEqual(t, "attempts on b after it lost its quorum", bal.Status().Backends[1].Requests, 1)

			b.role.Store("leader")
			wantOK(t, await(t, held), "b")
		})
	}
}

// Checks that passed while an earlier leader was unreachable say nothing about the next outage.
func TestStandInNeedsNewChecksForEachOutage(t *testing.T) {
	t.Parallel()
	a, b, c := startMember(t, "a", "none"), startMember(t, "b", "follower"), startMember(t, "c", "none")
	bal := startBalancer(t, standInConfig(false, a, b, c))
	wantOK(t, do(t, client(t), "POST", bal.url("/"), "x"), "b")

	c.role.Store("leader")
	bal.waitForView(t, 2, "c")

	b.hasQuorum.Store(false)
	c.client.Close()
	c.health.Close()
	held := doAsync(client(t), "POST", bal.url("/"), "x")
	waitForCount(t, &b.quorumChecks, 3)
	a.role.Store("leader")
	wantOK(t, await(t, held), "a")
}

// postOn sends a write on an open connection, and returns the name of the member that answers, or "".
func postOn(c net.Conn) string {
	_, _ = io.WriteString(c, "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n")
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return ""
	}
	defer resp.Body.Close()
	name, _ := io.ReadAll(resp.Body)
	return string(name)
}

func TestConnectionIsClosedOnlyIfItsServerIsFrozenOrCutOff(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		follows bool // the former leader first follows the new one
		role    string
	}{
		"frozen leader":    {false, "frozen"},
		"frozen follower":  {true, "frozen"},
		"cut-off leader":   {false, "leader"},
		"cut-off follower": {true, "none"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := startMember(t, "a", "leader"), startMember(t, "b", "follower")
			bal := startBalancer(t, standInConfig(true, a, b))
			bal.waitForView(t, 2, "a")
			c := connect(t, bal.Addr())
			wantEqual(t, "server", postOn(c), "a")

			if tt.follows {
				a.role.Store("follower")
				b.role.Store("leader")
				bal.waitForView(t, 2, "b")
				waitForCount(t, &a.roleChecks, 40) // longer than a server has to follow a new leader
				wantEqual(t, "server after a change of leader", postOn(c), "a")
			}

			a.role.Store(tt.role)
			b.role.Store("leader")
			wantEqual(t, "connection closed", c.waitForEOF(), true)
			if !tt.follows {
				wantEqual(t, "state when it was closed", bal.Status().Backends[0].State, "deposed") // so no check had to time out
			}
		})
	}
}
