package healthcheck

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
	"unicode"
)

// replyPause is how long a reply has to pause before we look for its end.
const replyPause = 50 * time.Millisecond

// A reply is what a server answered to [Checks].PrimarySend or ReplicaSend.
type reply struct {
	body []byte
	cut  error // why the body is incomplete, if it is
}

// A query is a text to send, and the patterns that its reply must match.
type query struct {
	text     string // without escapes
	patterns []*regexp.Regexp
}

// A sendChecker derives a server's role from its replies to PrimarySend and ReplicaSend.
type sendChecker struct {
	*endpoint
	primary, replica query

	// rejection returns an error if a reply shows that the server refused to run a command.
	rejection func(reply) error

	leavesOpen atomic.Bool // the server does not close the connection after a reply; see readReply
}

func newSendChecker(e *endpoint, rejection func(reply) error) *sendChecker {
	c := e.checks
	return &sendChecker{
		endpoint:  e,
		primary:   query{must(unescape(c.PrimarySend)), must(compile(c.PrimaryMatch))},
		replica:   query{must(unescape(cmp.Or(c.ReplicaSend, c.PrimarySend))), must(compile(c.ReplicaMatch))},
		rejection: rejection,
	}
}

// report builds a Report, starting with the reply to the primary query.
func (c *sendChecker) report(ctx context.Context, r reply) (Report, error) {
	notPrimary, err := findMismatch(c.primary.patterns, r.body, r.cut)
	switch {
	case err != nil:
		return Report{}, err
	case notPrimary == "":
		return Report{Role: RoleLeader, Primary: true, Ready: true}, nil
	case len(c.replica.patterns) == 0:
		return Report{}, c.explainReply(r, notPrimary+" (to use replicas, set replica-match)")
	}

	if c.replica.text != c.primary.text {
		// If only the first check is rejected, this could be the leader.
		if err := c.rejection(r); err != nil {
			return Report{}, err
		}
		if r, err = c.send(ctx, c.replica, c.checks.Timeout); err != nil {
			return Report{}, err
		}
	}

	notReplica, err := findMismatch(c.replica.patterns, r.body, r.cut)
	switch {
	case err != nil:
		return Report{}, err
	case notReplica == notPrimary:
		return Report{}, c.explainReply(r, notPrimary)
	case notReplica != "":
		return Report{}, c.explainReply(r, notPrimary+" and "+notReplica)
	}
	return Report{Role: RoleFollower, Replica: true, Following: true, Ready: true, Reason: notPrimary}, nil
}

// send sends q on a new connection, and returns the reply once it has ended or matches.
func (c *sendChecker) send(ctx context.Context, q query, timeout time.Duration) (reply, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	body, err := c.exchange(ctx, q)
	if len(body) == 0 && isHardFailure(err) {
		// The failure may be limited to one connection. Sentinel closes them all when it changes a role.
		body, err = c.exchange(ctx, q)
	}
	if err == nil {
		return reply{body: body}, nil
	}

	err = c.wrapError(cmp.Or(ctx.Err(), err), c.addr, timeout)
	if len(body) == 0 {
		return reply{}, c.suggestHTTPS(err)
	}
	return reply{body, err}, nil
}

// exchange makes one attempt for send. It returns an error unless the reply is complete or matches.
func (c *sendChecker) exchange(ctx context.Context, q query) ([]byte, error) {
	conn, err := c.dial(ctx)
	if err != nil {
		return nil, err
	}
	if c.scheme == "https" {
		config := cmp.Or(c.checks.TLS, new(tls.Config)).Clone()
		config.ServerName = cmp.Or(config.ServerName, stripPort(c.addr))
		conn = tls.Client(conn, config) // the first write performs the handshake
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()

	if _, err := io.WriteString(conn, q.text); err != nil {
		return nil, err
	}
	return c.readReply(ctx, conn, q.patterns)
}

// readReply reads a reply, which has no length. A pause does not prove that it has ended, because the
// server may be slow or frozen, and mistaking a leader for a follower closes its clients' connections. At
// a pause without a match, we therefore close our side. A running server then finishes its reply and
// closes too, whereas a frozen one times out.
//
// A server that ignores our close times out once. After that, a pause ends its replies until one matches.
func (c *sendChecker) readReply(ctx context.Context, conn net.Conn, patterns []*regexp.Regexp) (body []byte, err error) {
	buf := make([]byte, 16<<10)
	halfClosed := false
	for len(body) <= MaxMatchBytes {
		n, err := conn.Read(buf)
		body = append(body, buf[:n]...)

		switch {
		case err == nil:
			_ = conn.SetReadDeadline(time.Now().Add(replyPause))
			continue
		case len(body) == 0:
			return nil, err
		case ctx.Err() != nil:
			c.leavesOpen.Store(halfClosed)
			return body, ctx.Err()
		case errors.Is(err, io.EOF), errors.Is(err, syscall.ECONNRESET): // a server resets if it leaves input unread
			c.leavesOpen.Store(false)
			return body, nil
		case !errors.Is(err, os.ErrDeadlineExceeded):
			return body, err
		}

		if _, mismatch := findMismatch(patterns, body, err); mismatch == nil {
			c.leavesOpen.Store(false)
			return body, nil
		}
		if c.leavesOpen.Load() {
			return body, nil
		}
		if w, ok := conn.(interface{ CloseWrite() error }); ok && !halfClosed {
			_ = w.CloseWrite() // the next read reports any error
			halfClosed = true
		}
		_ = conn.SetReadDeadline(time.Time{})
	}
	return body[:MaxMatchBytes], fmt.Errorf("the reply is larger than the limit of %d MiB", MaxMatchBytes>>20)
}

// explainReply returns the error for a reply that gives its server no role, for the given reason.
func (c *sendChecker) explainReply(r reply, mismatch string) error {
	if err := c.rejection(r); err != nil {
		return err
	}
	return NoRoleError(fmt.Sprintf("the reply starts with %s, and %s", c.quote(r.body), mismatch))
}

// quote returns the first line of a reply, in quotes. Errors often repeat their command, so the line is
// cut where any word that we sent begins.
func (c *sendChecker) quote(body []byte) string {
	line, _, _ := bytes.Cut(body, []byte("\n"))
	text := strings.TrimSpace(string(line))
	sent := c.primary.text + " " + c.replica.text
	isSeparator := func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }

	end := min(len(text), 100)
	for _, word := range append(strings.Fields(sent), strings.FieldsFunc(sent, isSeparator)...) {
		if i := strings.Index(text, word[:min(len(word), 8)]); i >= 0 { // the server may shorten it
			end = min(end, i)
		}
	}
	if end < len(text) {
		text = text[:end] + "…"
	}
	return strconv.Quote(text)
}

// unescape replaces the escapes in text. The error does not include the text, which may be a secret.
func unescape(text string) (string, error) {
	var out []byte
	for rest := text; rest != ""; {
		if rest[0] != '\\' {
			out = append(out, rest[0])
			rest = rest[1:]
			continue
		}

		var quote byte // UnquoteChar only accepts an escaped quote of the kind that it is given
		if len(rest) > 1 {
			quote = rest[1]
		}
		r, multibyte, tail, err := strconv.UnquoteChar(rest, quote)
		if err != nil {
			return "", fmt.Errorf(`invalid escape at byte %d; use \r, \n, \t or \xNN, and \\ for a backslash`, len(text)-len(rest)+1)
		}
		if multibyte {
			out = append(out, string(r)...)
		} else {
			out = append(out, byte(r)) //nolint:gosec // r is a single byte
		}
		rest = tail
	}
	return string(out), nil
}
