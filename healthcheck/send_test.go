package healthcheck_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
)

// serveLines starts a server that reads one line from each connection, passes it to answer and closes the
// connection when that returns. config may be nil.
func serveLines(t *testing.T, config *tls.Config, answer func(c net.Conn, line string)) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })

	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			if config != nil {
				c = tls.Server(c, config)
			}
			go func() {
				defer c.Close()
				line, _ := bufio.NewReader(c).ReadString('\n')
				answer(c, line)
			}()
		}
	}()
	return ln.Addr().String()
}

// replyUntilClosed sends text and waits for the client to close its side, as most servers do.
func replyUntilClosed(c net.Conn, text string) {
	_, _ = io.WriteString(c, text)
	_, _ = io.Copy(io.Discard, c)
}

func roleChecks() healthcheck.Checks {
	return healthcheck.Checks{
		PrimarySend:  `AUTH hunter2\r\n`,
		PrimaryMatch: []string{"^role:master$"},
		ReplicaMatch: []string{"^role:slave$", "^loading:0$"},
	}
}

// The timeout is long, and a check that waited for it would count as unanswered.
func TestReplyDecidesRole(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		reply, rest string // rest follows once the client has closed its side
		want        string
	}{
		"leader":           {"+OK\r\nrole:master\r\n", "", "leader"},
		"follower":         {"role:slave\r\nloading:0\r\n", "", "follower"},
		"loading":          {"role:slave\r\nloading:1\r\n", "", "no role"},
		"slow leader":      {"+OK\r\nloading:0\r\n", "role:master\r\n", "leader"},
		"no final newline": {"role:master", "", "leader"},
		"longer word":      {"role:master", "less\r\n", "no role"},
		"too many clients": {"-ERR max number of clients reached\r\n", "", "unanswered"},
		"harmless error":   {"-ERR no password is set\r\nrole:master\r\n", "", "leader"},
		"too large":        {strings.Repeat("x", healthcheck.MaxMatchBytes+1), "", "unanswered"},
	} {
		addr := serveLines(t, nil, func(c net.Conn, _ string) {
			replyUntilClosed(c, tt.reply)
			_, _ = io.WriteString(c, tt.rest)
		})

		report, err := checkOnce(t, addr, roleChecks())
		if got := verdict(report, err); got != tt.want {
			t.Errorf("%s: backend is %s (error: %v), want %s", name, got, err, tt.want)
		}
	}
}

func TestEachCheckSendsItsOwnTextOverTLS(t *testing.T) {
	t.Parallel()
	issuer := httptest.NewTLSServer(nil)
	defer issuer.Close()
	addr := serveLines(t, issuer.TLS, func(c net.Conn, line string) {
		replies := map[string]string{"é\x00\xff\\'\"\t\r\n": "no\n", "replica?\n": "role:slave\nloading:0\n"}
		replyUntilClosed(c, replies[line])
	})

	checks := roleChecks()
	checks.PrimarySend, checks.ReplicaSend = `é\x00\xff\\\'\"\t\r\n`, "replica?\n"
	if _, err := checkOnce(t, healthcheck.HTTPS+addr, checks); !errors.As(err, new(*tls.CertificateVerificationError)) {
		t.Errorf("with an unknown CA: error = %v, want a certificate error", err)
	}

	checks.TLS = issuer.Client().Transport.(*http.Transport).TLSClientConfig
	report, err := checkOnce(t, healthcheck.HTTPS+addr, checks)
	if got := verdict(report, err); got != "follower" {
		t.Errorf("backend is %s (error: %v), want follower", got, err)
	}
}

func TestFrozenServerTimesOut(t *testing.T) {
	t.Parallel()
	for _, start := range []string{"", "+OK\r\nrole:"} {
		addr := serveLines(t, nil, func(c net.Conn, _ string) {
			_, _ = io.WriteString(c, start)
			<-t.Context().Done()
		})
		checks := roleChecks()
		checks.Timeout = 200 * time.Millisecond

		if err := healthcheck.NewProber(addr, checks).Check(t.Context(), "", 0).Err; !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("frozen after %q: error = %v, want a timeout", start, err)
		}
	}
}

func TestFollowerThatNeverClosesTimesOutOnlyOnce(t *testing.T) {
	t.Parallel()
	addr := serveLines(t, nil, func(c net.Conn, _ string) {
		_, _ = io.WriteString(c, "role:slave\nloading:0\n")
		<-t.Context().Done()
	})
	checks := roleChecks()
	checks.Timeout = time.Second
	prober := healthcheck.NewProber(addr, checks)

	for i, want := range []string{"unanswered", "follower", "follower"} {
		o := prober.Check(t.Context(), "", time.Duration(i)*waitTimeout)
		if got := verdict(o.Report, o.Err); got != want {
			t.Errorf("check %d: backend is %s (error: %v), want %s", i+1, got, o.Err, want)
		}
	}
}

func TestLeaderSurvivesOneClosedConnection(t *testing.T) {
	t.Parallel()
	var conns atomic.Int64
	addr := serveLines(t, nil, func(c net.Conn, _ string) {
		if conns.Add(1) > 1 {
			replyUntilClosed(c, "role:master\n")
		}
	})

	report, err := checkOnce(t, addr, roleChecks())
	if got := verdict(report, err); got != "leader" {
		t.Errorf("backend is %s (error: %v), want leader", got, err)
	}
}

func TestUnexpectedReplyIsExplainedWithoutThePassword(t *testing.T) {
	t.Parallel()
	for reply, want := range map[string]string{
		"-WRONGPASS invalid username-password pair\r\n": `"-WRONGPASS invalid username-password pair"; check the user and password`,
		"-NOAUTH Authentication required.\r\n":          "check the user and password",
		"+OK\r\n-ERR unknown argument 'hunter2'\r\n":    `"-ERR unknown argument '…"`,
		"535 bad login: hunter2\r\n":                    `"535 bad login: …"`,
		"\x1b[2Jdenied\r\n":                             `"\x1b[2Jdenied"`,
	} {
		addr := serveLines(t, nil, func(c net.Conn, _ string) { _, _ = io.WriteString(c, reply) })

		_, err := checkOnce(t, addr, roleChecks())
		if err == nil {
			t.Fatalf("reply %q passed the check", reply)
		}
		if !strings.Contains(err.Error(), want) {
			t.Errorf("reply %q: error %q lacks %q", reply, err, want)
		}
		if strings.Contains(err.Error(), "hunter2") {
			t.Errorf("reply %q: error %q contains the password", reply, err)
		}
	}
}

// The balancer refuses https:// for a TCP backend itself.
func TestAdviceForTLSPortSuitsTCP(t *testing.T) {
	t.Parallel()
	addr := serveLines(t, nil, func(net.Conn, string) {})

	for _, checks := range []healthcheck.Checks{roleChecks(), {IsDatabase: true}} {
		_, err := checkOnce(t, addr, checks)
		if want := ",health=https://" + addr; !strings.HasSuffix(fmt.Sprint(err), want) {
			t.Errorf("error = %v, want advice that ends with %q", err, want)
		}
	}
}
