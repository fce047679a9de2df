package client_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
)

// scenarios is what both clients must do alike.
var scenarios = map[string]func(*stage){
	"keys":                            keys,
	"keys that are no text":           keysThatAreNoText,
	"dead first address":              deadFirstAddress,
	"lost responses":                  lostResponses,
	"many writes":                     manyWrites,
	"quota after a loss":              quotaAfterALoss,
	"write that is held":              writeThatIsHeld,
	"response that is cut":            responseThatIsCut,
	"short waits":                     shortWaits,
	"refusal after a loss":            refusalAfterALoss,
	"lost responses of a lock":        lostResponsesOfALock,
	"lock that is held":               lockThatIsHeld,
	"lock that is taken away":         lockThatIsTakenAway,
	"lock that is cut off":            lockThatIsCutOff,
	"registration":                    registration,
	"long outage":                     longOutage,
	"pages":                           pages,
	"too_old":                         tooOld,
	"wait for a key":                  waitForAKey,
	"lock of threads":                 lockOfThreads,
	"consistency":                     consistency,
	"dead idle connections":           deadIdleConnections,
	"hung TLS handshake":              hungHandshake,
	"watch at a hung server":          watchAtAHungServer,
	"watch behind a proxy":            watchBehindAProxy,
	"timeout":                         timeout,
	"end of a watch":                  endOfAWatch,
	"counter that expires":            counterThatExpires,
	"late caller":                     lateCaller,
	"short calls at hung server":      shortCallsAtAHungServer,
	"slow new connection":             slowNewConnection,
	"slow upload":                     slowUpload,
	"short call on a dead connection": shortCallOnADeadConnection,
	"large write that is held":        largeWriteThatIsHeld,
	"write that is not resent":        writeThatIsNotResent,
	"value that is too large":         valueThatIsTooLarge,
	"tokens and TLS":                  tokensAndTLS,

	"proxy answers withdrawal with 200": proxyAnswersWithdrawal(http.StatusOK),
	"proxy answers withdrawal with 400": proxyAnswersWithdrawal(http.StatusBadRequest),
	"proxy answers withdrawal with 499": proxyAnswersWithdrawal(499),
	"proxy answers retry":               proxyAnswersRetry,
	"wait paths":                        waitPaths,
}

func TestScenarios(t *testing.T) {
	cluster := nodetest.Start(t, nil)
	other, err := client.New(client.Config{URLs: []string{cluster.URL}, Timeout: harness.Patience})
	if err != nil {
		t.Fatal(err)
	}
	var count atomic.Int32
	run := func(t *testing.T, newDriver newDriver, name string, scenario func(*stage)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			prefix := fmt.Sprintf("s%d/", count.Add(1))
			scenario(&stage{t: t, url: cluster.URL, prefix: prefix, newDriver: newDriver, other: other})
		})
	}
	for language, newDriver := range map[string]newDriver{"Go": newGoDriver, "Python": newPythonDriver} {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			if _, err := harness.Find("python3"); err != nil && language == "Python" {
				harness.Skip(t, err)
			}
			for name, scenario := range scenarios {
				run(t, newDriver, name, scenario)
			}
			if language == "Python" {
				run(t, newDriver, "fork", fork)
				run(t, newDriver, "writes after a fork", writesAfterAFork)
				run(t, newDriver, "interrupt", interrupt)
				run(t, newDriver, "pause", pause)
				run(t, newDriver, "lock that is entered again", lockThatIsEnteredAgain)
				run(t, newDriver, "addresses of a name", addressesOfAName)
				run(t, newDriver, "types", pythonTypes)
				run(t, newDriver, "gevent", func(s *stage) { greenThreads(s, "gevent") })
				run(t, newDriver, "eventlet", func(s *stage) { greenThreads(s, "eventlet") })
			}
		})
	}
}

func keys(s *stage) {
	c := s.connect(s.url)
	c.want("get @a", "absent")
	c.want("put-if @a 1 0", "ok")
	c.want("put-if @a 2 0", "condition failed")
	etag := fmt.Sprint(s.get("@a").ETag)
	c.want("failed-checks", "@a="+etag)
	c.want("put-if @b 1 "+etag, "condition failed")
	c.want("failed-checks", "@b=0")
	c.want("put-if @a x "+etag, "ok")
	c.want("delete-if @a "+etag, "condition failed")
	c.want("add @a 1", "refused not_a_number")
	c.want("add @n -7", "-7")
	c.want("put @empty", "ok")
	c.want("list @", "@a=x @empty= @n=-7")
	c.want("get @empty", "")
	c.want("get-many @n @missing @empty", "@empty= @n=-7")
	c.want("delete @a", "ok")
	c.want("delete-prefix @", "2")
	c.want("put", "refused bad_request")
}

// Only the add that creates a counter sets its TTL.
func counterThatExpires(s *stage) {
	c := s.connect(s.url)
	c.want("add @permanent 1", "1")
	c.want("add @permanent 1 1", "2")
	c.want("add @long 1 3600", "1")
	c.want("add @long 1 1", "2")
	c.want("add @short 1 1", "1")
	s.awaitValue("@short", "")
	c.want("list @", "@long=2 @permanent=2")
	c.want("add @short 1 1", "1")
}

func keysThatAreNoText(s *stage) {
	c := s.connect(s.url)
	odd := escape("\xff/../a//b c?%+&\x00é")
	c.want("put @"+odd+" "+odd, "ok")
	c.want("get @"+odd, odd)
	c.want("list @%FF", "@"+odd+"="+odd)
	if got := s.get("@\xff/../a//b c?%+&\x00é").Value; escape(got) != odd {
		s.t.Errorf("another client reads %q, want %s", got, odd)
	}
	c.want("changes @%FF", "ok")
	c.want("next", "@"+odd+"="+odd)
	c.want("delete @"+odd, "ok")
	c.want("next", "-@"+odd)
	c.want("lock @"+odd+" 3600 0", "ok")
	s.connect(s.url).want("lock @"+odd+" 3600 1", "lock held")
	c.want("release", "ok")
}

// The client goes past addresses that refuse connections, fail or hang, and stays with the good one.
func deadFirstAddress(s *stage) {
	var failures atomic.Int32
	urls := []string{harness.FreePorts(s.t, 1)[0]}
	for _, f := range []fate{loseRequest, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout} {
		urls = append(urls, s.proxy(func(*http.Request, string) fate {
			failures.Add(1)
			return f
		}))
	}
	c := s.connect(append(urls, s.url)...)
	c.want("put @a 1", "ok")
	c.want("get @a", "1")
	if n := failures.Load(); n != 4 {
		s.t.Errorf("the broken addresses got %d requests, want 4", n)
	}
	hung := s.proxy(func(*http.Request, string) fate { return hang })
	s.connect(hung, s.url).want("get @a", "1")
}

// losingProxy loses the response to every other copy of each write, from the first one on. It passes
// each request to look.
func losingProxy(s *stage, look func(r *http.Request, body string)) string {
	copies := map[string]int{}
	return s.proxy(func(r *http.Request, body string) fate {
		look(r, body)
		write := r.Method + r.URL.Path + body
		copies[write]++
		if isWrite(r) && copies[write]%2 == 1 {
			return loseResponse
		}
		return forward
	})
}

// Each result would be another one if the write were executed twice.
func lostResponses(s *stage) {
	c := s.connect(losingProxy(s, func(*http.Request, string) {}))
	c.want("put @a 0", "ok")
	c.want("delete @a", "ok")
	c.want("put-if @a 1 0", "ok")
	c.want("add @n 5", "5")
	c.want("get @n", "5")
	s.do(s.put("@n", "text"))
	c.want("add @n 1", "refused not_a_number")
	c.want("put", "refused bad_request")
	c.want(fmt.Sprint("delete-if @a ", s.get("@a").ETag), "ok")
	c.want("delete-prefix @", "1")
}

// A 401 says nothing about the copy that was sent before the token expired, nor does the 400 of a port
// that wants TLS. After a 507 that the cluster has not stored, a copy that is
// still on its way can find room.
func refusalAfterALoss(s *stage) {
	for _, refusal := range []fate{http.StatusUnauthorized, http.StatusBadRequest, http.StatusInsufficientStorage} {
		c := s.connect(s.proxy(firstThen(loseResponse, refusal)))
		c.want("put @a 1", "outcome unknown")
		if message := c.run("last-error"); strings.Contains(message, proxyRefusal) {
			s.t.Errorf("the error %q says both that the outcome is unknown and that the write was not applied", message)
		}
		c.want("put @a 2", "refused ")
	}
}

// A server without a leader holds a write for longer than an attempt waits. That leaves no doubt, so a
// later refusal decides the write.
func writeThatIsHeld(s *stage) {
	url := s.proxy(firstThen(holdWrite, http.StatusUnauthorized))
	s.connectWith(client.Config{URLs: []string{url}, Timeout: 12 * time.Second}).want("put @a 1", "refused ")
}

func largeWriteThatIsHeld(s *stage) {
	url := s.proxy(firstThen(holdWrite, http.StatusUnauthorized))
	s.connectWith(client.Config{URLs: []string{url, url}, Timeout: 6 * time.Second}).want("put-bytes @a 500000", "refused ")
}

// net/http resends some requests after a reused connection breaks. The refusal of such a copy would hide
// that the first one was executed.
func writeThatIsNotResent(s *stage) {
	for _, write := range []string{"delete @a", "put @a", "put @a 1", "add @n 1"} {
		decide := firstThen(loseResponse, http.StatusUnauthorized)
		c := s.connect(s.proxy(func(r *http.Request, body string) fate {
			if !isWrite(r) {
				return forward
			}
			return decide(r, body)
		}))
		c.want("get @missing", "absent")
		c.want(write, "outcome unknown")
	}
}

// The server responds before it has read the body.
func valueThatIsTooLarge(s *stage) {
	s.connect(s.url).want("put-bytes @a 2000000", "refused too_large")
}

// The beginning of a response is no response.
func responseThatIsCut(s *stage) {
	s.connect(s.proxy(firstThen(cutResponse, forward))).want("add @n 1", "1")
}

func lostResponsesOfALock(s *stage) {
	var renewals atomic.Int32
	url := losingProxy(s, func(r *http.Request, body string) {
		if r.Header.Get("Idempotency-Key") != "" {
			s.t.Errorf("%s has an Idempotency-Key, so it would fail if their table were full", body)
		}
		if strings.Contains(body, "touch") {
			renewals.Add(1)
		}
	})
	c := s.connect(url)
	c.want("register @web up 3600", "ok")
	s.awaitValue("@web", "up")
	c.want("unregister", "ok")
	s.wantAbsent("@web")

	c.want("lock @a 15 0", "ok")
	before := renewals.Load()
	harness.Until(s.t, "a repeated renewal", func() bool { return renewals.Load() >= before+2 })
	c.want("release", "ok")
	s.wantAbsent("locks/@a")
}

func lockThatIsHeld(s *stage) {
	var waits atomic.Int32
	holder := s.connect(s.url)
	waiter := s.connect(s.proxy(func(r *http.Request, _ string) fate {
		if r.URL.Query().Has("wait") {
			waits.Add(1)
		}
		return forward
	}))
	holder.want("lock @a 3600 0", "ok")
	waiter.want("lock @a 3600 0", "lock held")
	taken := waiter.begin("lock @a 3600 3600")
	harness.Until(s.t, "a wait for the lock", func() bool { return waits.Load() > 0 })
	holder.want("put-locked @by holder", "ok")
	holder.want("release", "ok")
	taken("ok")
	holder.want("release", "ok")
	holder.want("put-locked @by holder", "condition failed")
	waiter.want("put-locked @by waiter", "ok")
	waiter.want("release", "ok")
}

func waitForAKey(s *stage) {
	c := s.connect(s.url)
	created := c.begin("wait @a 0")
	s.do(s.put("@a", "\xff"))
	created("%FF")
	deleted := c.begin(fmt.Sprint("wait @a ", s.get("@a").ETag))
	s.do(client.Delete(s.key("@a")))
	deleted("absent")
}

// Four threads of one client each add 1 five times, with a read and a write that only the lock guards.
func lockOfThreads(s *stage) {
	c := s.connect(s.url)
	c.want("count-together @n", "ok")
	c.want("get @n", "20")
}

// The cluster's default may be "eventual". This proxy refuses each read that a lagging node could serve.
func consistency(s *stage) {
	url := s.proxy(func(r *http.Request, _ string) fate {
		query := r.URL.Query()
		if r.URL.Path == "/kv/txn" || query.Has("wait") || query.Get("consistency") == "linearizable" {
			return forward
		}
		return http.StatusTeapot
	})
	strict := s.connect(url)
	strict.want("get @a", "absent")
	strict.want("list @", "")
	weak := s.connectWith(client.Config{URLs: []string{url}, Consistency: client.Eventual})
	weak.want("get @a", "refused ")
	weak.want("list @", "refused ")
	weak.want("watch @", "ok")
	weak.want("next", "")
	weak.want("lock @a 3600 0", "ok")
	weak.want("release", "ok")
	s.wantAbsent("locks/@a")
}

// A Lock of Python stands for one acquisition. Go has no statement that could enter it again.
func lockThatIsEnteredAgain(s *stage) {
	c := s.connect(s.url)
	c.want("lock @a 3600 0", "ok")
	c.want("enter-in-threads", "rejected rejected rejected rejected")
	c.want("enter", "rejected")
	c.want("lock @a 3600 0", "ok")
	c.want("release", "ok")
	c.want("enter", "rejected")
}

func pythonTypes(s *stage) {
	c := s.connect(s.url)
	for _, step := range [][2]string{
		{`db.put("@a", b"\xff\x00", ttl=datetime.timedelta(hours=1)) > 0`, "True"},
		{`db.get("@a").value`, `b'\xff\x00'`},
		{`db.wait("@never", timeout=0.1)`, "TimeoutError: no change to '@never' was seen within 0.1 s"},
		{`db.put("@a", 1)`, "TypeError: value is int: want str or bytes"},
		{`db.put("@a", "", ttl="1m")`, "TypeError: ttl is str: want a number of seconds, or a timedelta"},
		{`db.put("@a", "", etag="7")`, "TypeError: etag is str: want int"},
		{`db.add("@a", 0.5)`, "TypeError: by is float: want int"},
		{`db.txn([{"touch": "@a", "ttl": 60}])`, "[{}]"},
		{`db.txn([], {"key": "@a", "value": "1"})`, "ValueError: a check cannot have the field 'value': want 'key' with either 'etag' or 'exists'"},
		{`db.get_many("@a")`, "TypeError: keys is str: want a list of keys"},
		{`db.watch(None)`, "TypeError: prefix is NoneType: want str or bytes"},
		{`db.lock("@a", wait=True)`, "TypeError: wait is bool: want a number of seconds, or a timedelta"},
		{`db.lock("@a", wait=-1)`, "ValueError: wait is -1 seconds: want a non-negative duration"},
		{`dengine.Client(timeout=0)`, "ValueError: timeout is 0: want a positive duration, or None for no limit"},
	} {
		c.want("evaluate "+escape(s.key(step[0])), step[1])
	}
}

func lockThatIsTakenAway(s *stage) {
	c := s.connect(s.url)
	c.want("lock @between-renewals 3600 0", "ok")
	s.do(s.put("locks/@between-renewals", "thief"))
	c.want("put-locked @a 1", "condition failed")
	c.want("release", "lock lost")
	if got := s.get("locks/@between-renewals").Value; got != "thief" {
		s.t.Errorf("after the release, the next holder's key has %q, want thief", got)
	}
	c.want("lock @at-a-renewal 3 60", "ok")
	s.do(client.Delete(s.key("locks/@at-a-renewal")))
	c.want("await-loss", "ok")
	c.want("release", "lock lost")
}

// A lock without renewals is lost, even if its key still exists.
func lockThatIsCutOff(s *stage) {
	c := s.connect(s.proxy(func(_ *http.Request, body string) fate {
		if strings.Contains(body, "touch") {
			return hang
		}
		return forward
	}))
	c.want("lock @a 2 60", "ok")
	c.want("await-loss", "ok")
	c.want("release", "lock lost")
}

func registration(s *stage) {
	c := s.connect(s.url)
	c.want("register @web up 3", "ok")
	s.awaitValue("@web", "up")
	s.do(client.Delete(s.key("@web")))
	s.awaitValue("@web", "up")
	c.want("unregister", "ok")
	s.wantAbsent("@web")
}

// Requests fail after their timeout, while watches, waits for a lock and registrations go on.
func longOutage(s *stage) {
	var isDown atomic.Bool
	var all []*atomic.Int32
	connect := func() subject {
		failures := new(atomic.Int32)
		all = append(all, failures)
		url := s.proxy(func(*http.Request, string) fate {
			if !isDown.Load() {
				return forward
			}
			failures.Add(1)
			return http.StatusServiceUnavailable
		})
		return s.connectWith(client.Config{URLs: []string{url}, Timeout: 2 * time.Second})
	}
	watcher, waiter, service, reader := connect(), connect(), connect(), connect()
	watcher.want("watch @flags/", "ok")
	watcher.want("next", "")
	isDown.Store(true)
	changed := watcher.begin("next")
	locked := waiter.begin("lock @a 3600 3600")
	service.want("register @web up 3", "ok")
	s.connectWith(client.Config{URLs: []string{refuseOnce(s.t)}, Timeout: 2 * time.Second}).want("put @a 1", "unavailable")
	reader.want("get @a", "unavailable")
	reader.want("lock @b 3600 0", "unavailable")
	// These calls have taken three timeouts.
	for _, failures := range all[:3] {
		harness.Until(s.t, "attempts beyond the timeout", func() bool { return failures.Load() >= 8 })
	}
	s.do(s.put("@flags/a", "1"))
	isDown.Store(false)
	changed("@flags/a=1")
	locked("ok")
	s.awaitValue("@web", "up")
	waiter.want("release", "ok")
	service.want("unregister", "ok")
}

// refuseOnce returns a server that refuses one write and then stops listening. If it kept refusing, the
// outcome would be unknown whenever the deadline passed during the last attempt.
func refuseOnce(t *testing.T) string {
	server := httptest.NewUnstartedServer(nil)
	server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		server.Listener.Close()
		w.Header().Set("Connection", "close")
		w.Header().Set("Dengine-Outcome", "not-applied")
		w.WriteHeader(http.StatusServiceUnavailable)
	})
	server.Start()
	t.Cleanup(server.Close)
	return server.URL
}

// A list has all pages. A watch shows no state that mixes pages, and later reads only changes.
func pages(s *stage) {
	var puts []client.Op
	var items []string
	for i := 1000; i < 2100; i++ {
		puts = append(puts, s.put(fmt.Sprint("@", i), "x"))
		items = append(items, fmt.Sprint("@", i, "=x"))
	}
	s.do(puts...)
	var reads, fullReads atomic.Int32
	c := s.connect(s.proxy(func(r *http.Request, _ string) fate {
		if query := r.URL.Query(); query.Has("since") && query.Get("since") == "" {
			fullReads.Add(1)
		}
		if r.URL.Query().Has("since") && reads.Add(1) == 2 {
			if _, err := s.other.Do(r.Context(), s.put("@1000", "y"), s.put("@2099", "y")); err != nil {
				s.t.Error(err)
			}
		}
		return forward
	}))
	c.want("list @", strings.Join(items, " "))
	c.want("changes @", "ok")
	c.want("next", "@1000=y "+strings.Join(items[1:len(items)-1], " ")+" @2099=y")
	s.do(s.put("@1500", "z"), client.Delete(s.key("@1400")), client.Delete(s.key("@never")))
	c.want("next", "-@1400 @1500=z")
	if n := fullReads.Load(); n != 1 {
		s.t.Errorf("the watch has read all keys %d times, want once", n)
	}
}

// After too_old, a watch finds the keys that were deleted meanwhile, and reports only differences.
func tooOld(s *stage) {
	s.do(s.put("@a", "1"), s.put("@b", "1"), s.put("@c", "1"))
	url := s.proxy(func(r *http.Request, _ string) fate {
		if query := r.URL.Query(); query.Get("since") != "" {
			query.Set("since", "forgotten")
			r.URL.RawQuery = query.Encode()
		}
		return forward
	})
	states, changes := s.connect(url), s.connect(url)
	states.want("watch @", "ok")
	states.want("next", "@a=1 @b=1 @c=1")
	changes.want("changes @", "ok")
	changes.want("next", "@a=1 @b=1 @c=1")
	s.do(client.Delete(s.key("@a")), s.put("@b", "2"))
	states.want("next", "@b=2 @c=1")
	changes.want("next", "-@a @b=2")
}

func tokensAndTLS(s *stage) {
	dir := s.t.TempDir()
	for _, ca := range []string{"ours", "foreign"} {
		if _, err := certs.Issue(filepath.Join(dir, ca), time.Now(), false, certs.Host{Kind: certs.Node, Name: "n1"}); err != nil {
			s.t.Fatal(err)
		}
	}
	line, secret, err := access.New("shop", "read:shop/", "write:shop/", "read:locks/", "write:locks/")
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "tokens"), []byte(line), 0o600)
	}
	if err != nil {
		s.t.Fatal(err)
	}
	ports := harness.FreePorts(s.t, 3)
	ours := filepath.Join(dir, "ours", "n1")
	n, err := node.Open(node.Config{
		ID: "n1", DataDir: filepath.Join(dir, "data"), Certs: ours, Tokens: filepath.Join(dir, "tokens"), KVAPI: true,
		InitialCluster: []node.Member{{ID: "n1", Raft: ports[0], HTTP: ports[1], Health: ports[2]}},
	}, nil)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = n.Close() })
	urls := []string{strings.Replace(ports[1], "127.0.0.1", "localhost", 1)}

	c := s.connectWith(client.Config{URLs: urls, Certs: ours, Token: secret})
	c.want("put shop/a 1", "ok")
	c.want("lock a 3600 0", "ok")
	c.want("release", "ok")
	c.want("put other 1", "refused forbidden")
	c.want("watch other", "ok")
	c.want("next", "refused forbidden")
	s.connectWith(client.Config{URLs: urls, Certs: ours, Token: "dng_wrong"}).want("lock a 3600 3600", "refused unauthorized")

	// A certificate that is not trusted is no outage, so it ends even a watch.
	c = s.connectWith(client.Config{URLs: urls, Certs: filepath.Join(dir, "foreign", "n1"), Token: secret})
	c.want("watch shop/", "ok")
	c.want("next", "error")
	if message := c.run("last-error"); !strings.Contains(message, "DENGINE_CERTS") {
		s.t.Errorf("the error %q does not mention DENGINE_CERTS", message)
	}
}

// Servers such as gunicorn fork after the client was made, and their workers end with sys.exit, which
// leaves the parent's with statements.
func fork(s *stage) {
	s.do(s.put("@a", "1"), s.put("@b", "2"))
	c := s.connect(s.url)
	c.want("get-after-fork @a @b", "ok")
	c.want("lock @a 3600 0", "ok")
	c.want("register @web up 3600", "ok")
	c.want("release-after-fork", "ok")
	c.want("get @web", "up")
	c.want("release", "ok")
}

// greenThreads runs testdata/green.py with the system's Python, which has the distribution's packages.
func greenThreads(s *stage, library string) {
	const python = "/usr/bin/python3"
	if err := exec.Command(python, "-c", "import "+library).Run(); err != nil {
		harness.Skip(s.t, library, "is not installed: run .ci/install as root")
	}
	decide := firstThen(holdWrite, forward)
	url := s.proxy(func(r *http.Request, body string) fate {
		if !isWrite(r) {
			return forward
		}
		return decide(r, body)
	})
	ctx, cancel := context.WithTimeout(s.t.Context(), harness.Patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, python, "-B", "-W", "ignore", "testdata/green.py", library, url, s.prefix)
	cmd.Env = append(harness.QuietEnv(s.t.TempDir()), "PYTHONPATH=python")
	if out, err := cmd.CombinedOutput(); err != nil || len(out) > 0 {
		s.t.Errorf("green.py: got error %v, want none and no output:\n%s", err, out)
	}
}

// For Go, see TestWriteIsNotRepeatedAfterAPause.
func pause(s *stage) {
	s.connect(losingProxy(s, func(*http.Request, string) {})).want("put-with-pause @a 1", "outcome unknown")
}

// Ctrl-C during the put of a lock leaves no key. For Go, see TestCanceledPutLeavesNoKey.
func interrupt(s *stage) {
	puts := 0
	c := s.connect(s.proxy(func(_ *http.Request, body string) fate {
		if !strings.Contains(body, "put_base64") {
			return forward
		}
		puts++
		if puts == 1 {
			return holdResponse
		}
		return forward
	}))
	c.want("lock-and-interrupt @a", "interrupted")
	s.wantAbsent("locks/@a")
}
