package http1_test

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/test/fuzzing"
	"github.com/valyala/fasthttp"
)

const bufferSize = 4 << 10

// parseHead parses request headers with fasthttp and validates them. closes reports whether the
// connection would be closed after the request.
func parseHead(in string) (h http1.Head, closes bool, p *protocol.Problem) {
	if p := http1.CheckProtocol([]byte(in)); p != nil {
		return h, true, p
	}

	var parsed fasthttp.RequestHeader
	parsed.DisableNormalizing()
	if err := parsed.Read(bufio.NewReaderSize(strings.NewReader(in), bufferSize)); err != nil {
		return h, true, protocol.BadRequest(err.Error())
	}
	p = h.Check(&parsed)
	return h, parsed.ConnectionClose(), p
}

// Each case expects either a summary of the parsed request or an error status. Most invalid
// requests are covered by the httpserver tests, which send them to a real server.
func TestRequestHeadersAreParsedAndValidated(t *testing.T) {
	t.Parallel()
	const get = "GET /a HTTP/1.1\r\nHost: x\r\n"
	for in, want := range map[string]string{
		get + "\r\n":                                                    "GET /a x, length -2",
		get + "Content-Length: 0\r\n\r\n":                               "GET /a x, length 0",
		get + "content-length:\t3 \r\n\r\nabc":                          "GET /a x, length 3",
		get + "Transfer-Encoding: Chunked\r\n\r\n":                      "GET /a x, length -1",
		get + "Connection: close\r\n\r\n":                               "GET /a x, length -2, closes",
		get + "Connection: keep-alive, Close, a\r\n\r\n":                "GET /a x, length -2, closes",
		get + "Connection: close\r\nConnection: keep-alive\r\n\r\n":     "GET /a x, length -2, closes",
		get + "Connection: upgrade\r\nUpgrade: b\r\n\r\n":               "GET /a x, length -2, upgrade b",
		"PUT /a HTTP/1.0\r\nContent-Length: 1\r\n\r\n":                  "PUT /a , length 1, HTTP/1.0, closes",
		"GET /a HTTP/1.0\r\nConnection: keep-alive\r\n\r\n":             "GET /a , length -2, HTTP/1.0",
		"PATCH /\xc3\xa4?b=%20'<>\" HTTP/1.1\r\nhost: [::1]:80\r\n\r\n": "PATCH /\xc3\xa4?b=%20'<>\" [::1]:80, length -2",
		"OPTIONS * HTTP/1.1\r\nHost: a-b.c_d\r\n\r\n":                   "OPTIONS * a-b.c_d, length -2",
		get + strings.Repeat("A:\r\n", 250) + "\r\n":                    "431",
		"GET /a HTTP/1.1\nHost: x\n\n":                                  "400",
		get + "A: b\nC: d\r\n\r\n":                                      "400",
		get + "A: b\r\n c\r\n\r\n":                                      "400",
		get + "A b: c\r\n\r\n":                                          "400",
		"GET  /a HTTP/1.1\r\nHost: x\r\n\r\n":                           "400",
		"GET /a b HTTP/1.1\r\nHost: x\r\n\r\n":                          "400",
		"GET /a\r\nHost: x\r\n\r\n":                                     "400",
		"GET\r\n\r\n":                                                   "400",
		"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n":                              "505 HTTP/2",
		"\x16\x03\x01\x02\x00":                                          "400 TLS",
		"get / HTTP/1.1\r\nHost: x\r\n\r\n":                             "501",
	} {
		h, closes, p := parseHead(in)

		got := ""
		switch {
		case p != nil:
			warning, _, _ := strings.Cut(strings.TrimPrefix(p.Warning, "a client tried "), ",")
			got = strings.TrimSpace(fmt.Sprint(p.Status, " ", warning))
		default:
			got = fmt.Sprintf("%s %s %s, length %d", h.Method, h.Target, h.Host, h.Length)
			if h.IsHTTP10 {
				got += ", HTTP/1.0"
			}
			if closes {
				got += ", closes"
			}
			if h.Upgrade != nil {
				got += ", upgrade " + string(h.Upgrade)
			}
			if body := in[h.Size:]; !strings.HasSuffix(in[:h.Size], "\r\n\r\n") || strings.Contains(body, "\r\n") {
				t.Errorf("request %q: parsed header size is wrong, leaving %q as the body", in, body)
			}
		}

		if got != want {
			t.Errorf("request %q was parsed as %q, want %q", in, got, want)
		}
	}
}

func TestHostHeaderIsValidated(t *testing.T) {
	t.Parallel()
	for host, valid := range map[string]bool{
		"shop": true, "shop.example:8080": true, "my_shop": true, "xn--caf-dma.fr": true, "a:": true,
		"127.0.0.1:8080": true, "[::1]:8080": true, "[fe80::1]": true,

		"": false, ":80": false, "<script>": false, `a"b`: false, "user@shop": false, `a\b`: false, "a|b": false,
		"a^b": false, "{a}": false, "a'b": false, "a b": false, "a/b": false, "a,b": false, "a:b": false, "a%41": false,
		"::1": false, "[::1": false, "[a]": false, "[::1]80": false, "[fe80::1%25eth0]": false, "a:1:2": false,
	} {
		_, _, p := parseHead("GET / HTTP/1.1\r\nHost: " + host + "\r\n\r\n")
		if (p == nil) != valid {
			t.Errorf("Host %q: accepted = %t, want %t (problem: %+v)", host, p == nil, valid, p)
		}
	}
}

// FuzzRead checks that the standard library agrees with Check on every request that Check accepts.
func FuzzRead(f *testing.F) {
	for _, in := range []string{
		"GET /a?b#c HTTP/1.1\r\nHost: x\r\n\r\n",
		"PUT /a HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\nConnection: close\r\n\r\nabc",
		"\r\nGET http://x/a HTTP/1.1\r\nHost: x\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: [::1]:1\r\nTransfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n0\r\n\r\n",
		"GET / HTTP/1.0\r\nA : b\r\n c\r\n\r\n",
	} {
		f.Add([]byte(in))
	}

	f.Fuzz(func(t *testing.T, in []byte) {
		h, _, p := parseHead(string(in))
		if p != nil {
			return
		}

		if h.Length > 0 { // ReadRequest also reads the body
			in = append(bytes.Clone(in), make([]byte, min(h.Length, bufferSize))...)
		}
		want, err := fuzzing.ReadRequest(bufio.NewReader(bytes.NewReader(bytes.TrimLeft(in, "\r\n"))))
		if errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, fuzzing.ErrMalformed) && h.Length == http1.Chunked {
			err = nil // ignore errors in the body
		}
		if err != nil {
			t.Fatalf("our parser accepted the request %q, but net/http rejected it: %v", in, err)
		}

		if string(h.Method) != want.Method {
			t.Errorf("%q: Method = %q, but net/http parsed %q", in, h.Method, want.Method)
		}
		if string(h.Target) != want.Target {
			t.Errorf("%q: Target = %q, but net/http parsed %q", in, h.Target, want.Target)
		}
		if want.Host != "" && !strings.EqualFold(string(h.Host), want.Host) {
			t.Errorf("%q: Host = %q, but net/http parsed %q", in, h.Host, want.Host)
		}
	})
}
