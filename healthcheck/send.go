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

// sendReport builds a Report from the replies to PrimarySend and ReplicaSend.
func (p *Prober) sendReport(ctx context.Context, timeout time.Duration) (Report, error) {
	c := p.checks
	r, err := p.send(ctx, c.PrimarySend, c.PrimaryMatch, timeout)
	if err != nil {
		return Report{}, err
	}
	notPrimary, err := findMismatch(c.PrimaryMatch, r.body, r.cut)
	switch {
	case err != nil:
		return Report{}, err
	case notPrimary == "":
		return Report{Role: RoleLeader, Primary: true, Ready: true, LacksReplicas: redisLacksReplicas.Match(r.body)}, nil
	case len(c.ReplicaMatch) == 0:
		return Report{}, p.explainReply(r, notPrimary+" (to use replicas, set replica-match)")
	}

	if cmp.Or(c.ReplicaSend, c.PrimarySend) != c.PrimarySend {
		// If only the first check is rejected, this could be the leader.
		if err := p.rejection(r); err != nil {
			return Report{}, err
		}
		if r, err = p.send(ctx, c.ReplicaSend, c.ReplicaMatch, c.Timeout); err != nil {
			return Report{}, err
		}
	}
	notReplica, err := findMismatch(c.ReplicaMatch, r.body, r.cut)
	switch {
	case err != nil:
		return Report{}, err
	case notReplica == notPrimary:
		return Report{}, p.explainReply(r, notPrimary)
	case notReplica != "":
		return Report{}, p.explainReply(r, notPrimary+" and "+notReplica)
	}
	return Report{Role: RoleFollower, Replica: true, Following: true, Ready: true, Reason: notPrimary}, nil
}

// send sends text on a new connection, and returns the reply once it has ended or matches the patterns.
func (p *Prober) send(ctx context.Context, text string, patterns []string, timeout time.Duration) (reply, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	body, err := p.exchange(ctx, text, patterns)
	if len(body) == 0 && isHardFailure(err) {
		// The failure may be limited to one connection. Sentinel closes them all when it changes a role.
		body, err = p.exchange(ctx, text, patterns)
	}
	if err == nil {
		return reply{body: body}, nil
	}

	err = p.wrapError(cmp.Or(ctx.Err(), err), p.scheme, "", timeout)
	if len(body) == 0 {
		return reply{}, p.suggestHTTPS(err)
	}
	return reply{body, err}, nil
}

// exchange makes one attempt for send. It returns an error unless the reply is complete or matches.
func (p *Prober) exchange(ctx context.Context, text string, patterns []string) ([]byte, error) {
	request, err := unescape(text)
	if err != nil {
		return nil, err
	}
	conn, err := p.dial(ctx)
	if err != nil {
		return nil, err
	}
	if p.scheme == "https" {
		config := cmp.Or(p.checks.TLS, new(tls.Config)).Clone()
		config.ServerName = cmp.Or(config.ServerName, stripPort(p.addr))
		conn = tls.Client(conn, config) // the first write performs the handshake
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()

	if _, err := io.WriteString(conn, request); err != nil {
		return nil, err
	}
	return p.readReply(ctx, conn, patterns)
}

// readReply reads a reply, which has no length. A pause does not prove that it has ended, because the
// server may be slow or frozen, and mistaking a leader for a follower closes its clients' connections. At
// a pause without a match, we therefore close our side. A running server then finishes its reply and
// closes too, whereas a frozen one times out.
//
// A server that ignores our close times out once. After that, a pause ends its replies until one matches.
func (p *Prober) readReply(ctx context.Context, conn net.Conn, patterns []string) (body []byte, err error) {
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
			p.leavesOpen.Store(halfClosed)
			return body, ctx.Err()
		case errors.Is(err, io.EOF), errors.Is(err, syscall.ECONNRESET): // a server resets if it leaves input unread
			p.leavesOpen.Store(false)
			return body, nil
		case !errors.Is(err, os.ErrDeadlineExceeded):
			return body, err
		}

		if _, mismatch := findMismatch(patterns, body, err); mismatch == nil {
			p.leavesOpen.Store(false)
			return body, nil
		}
		if p.leavesOpen.Load() {
			return body, nil
		}
		if c, ok := conn.(interface{ CloseWrite() error }); ok && !halfClosed {
			_ = c.CloseWrite() // the next read reports any error
			halfClosed = true
		}
		_ = conn.SetReadDeadline(time.Time{})
	}
	return body[:MaxMatchBytes], fmt.Errorf("the reply is larger than the limit of %d MiB", MaxMatchBytes>>20)
}

// explainReply returns the error for a reply that gives its server no role, for the given reason.
func (p *Prober) explainReply(r reply, mismatch string) error {
	if err := p.rejection(r); err != nil {
		return err
	}
	return NoRoleError(fmt.Sprintf("the reply starts with %s, and %s", p.quote(r.body), mismatch))
}

// redisLacksReplicas matches the INFO of a primary that has min-replicas-to-write, but no replica.
var redisLacksReplicas = regexp.MustCompile(`(?m)^min_slaves_good_slaves:0\b`)

// redisError matches an error in the protocol of Redis and Valkey, and captures its code.
var redisError = regexp.MustCompile(`(?m)^-([A-Z]+) .*`)

// rejection returns an error if the server refused to run a command. That says nothing about its role, so
// a primary that is busy or has too many clients keeps its connections.
func (p *Prober) rejection(r reply) error {
	found := redisError.FindSubmatch(r.body)
	if found == nil {
		return nil
	}

	err := fmt.Errorf("check %s: the server answered %s", p.addr, p.quote(found[0]))
	switch string(found[1]) {
	case "WRONGPASS", "NOAUTH", "NOPERM":
		return fmt.Errorf("%w; check the user and password in primary-send and any replica-send", err)
	}
	return err
}

// quote returns the first line of a reply, in quotes. Errors often repeat their command, so the line is
// cut where any word that we sent begins.
func (p *Prober) quote(body []byte) string {
	line, _, _ := bytes.Cut(body, []byte("\n"))
	text := strings.TrimSpace(string(line))
	sent, _ := unescape(p.checks.PrimarySend + " " + p.checks.ReplicaSend) // send has reported any error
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
