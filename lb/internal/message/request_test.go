package message

import (
	"bufio"
	"cmp"
	"net"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/valyala/fasthttp"
)

type client struct{}

func (client) IP() []byte          { return []byte("10.0.0.1") }
func (client) Scheme() string      { return "http" }
func (client) LocalAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, 2), Port: 80} }

func TestBuild(t *testing.T) {
	t.Parallel()
	const end = "X-Forwarded-For: 10.0.0.1\r\nX-Forwarded-Proto: http\r\nX-Forwarded-Host: x\r\nX-Request-Id: 1\r\n\r\n"
	for in, want := range map[string]string{
		"GET /a?b=%20c;d HTTP/1.1\r\nhost: x\r\nX-Request-Id: 1\r\nUser-Agent:  a b \t\r\nEmpty:\r\n\r\n":                                         "GET /a?b=%20c;d HTTP/1.1\r\nHost: x\r\nUser-Agent: a b\r\nEmpty: \r\n" + end,
		"GET http://x?a HTTP/1.1\r\nHost: x\r\nX-Request-Id: 1\r\nConnection: close, X-Own\r\nX-Own: 1\r\nTE: a\r\nKeep-Alive: 1\r\n\r\n":         "GET /?a HTTP/1.1\r\nHost: x\r\n" + end,
		"GET /a HTTP/1.1\r\nHost: x\r\nX-Request-Id: 1\r\nX-Forwarded-For: 9.9.9.9\r\nForwarded: a\r\nX-Real-IP: 1\r\nDengine-Session: 1\r\n\r\n": "GET /a HTTP/1.1\r\nHost: x\r\n" + end,
		"GET /a HTTP/1.1\r\nHost: x\r\nX-Request-Id: 1\r\nConnection: Upgrade\r\nUpgrade: h2c\r\nHTTP2-Settings: a\r\n\r\n":                       "GET /a HTTP/1.1\r\nHost: x\r\n" + end,
		"GET /a HTTP/1.1\r\ncookie: a=b;c\r\nHost: x\r\nX-Request-Id: 1\r\ncontent-TYPE: t\r\nCookie: d\r\n\r\n":                                  "GET /a HTTP/1.1\r\nHost: x\r\ncookie: a=b;c\r\ncontent-TYPE: t\r\nCookie: d\r\n" + end,

		"GET /a HTTP/1.1\r\nHost: x\r\nX-Request-Id: 1\r\napi_key: k\r\nX_Forwarded-For: 9\r\nx_real_ip: 9\r\nX_Request_Id: 9\r\nDengine_Node: 9\r\n\r\n": "GET /a HTTP/1.1\r\nHost: x\r\napi_key: k\r\n" + end,

		"GET /a HTTP/1.0\r\nX-Request-Id: 1\r\n\r\n": "GET /a HTTP/1.1\r\nHost: 10.0.0.2:80\r\nX-Forwarded-For: 10.0.0.1\r\nX-Forwarded-Proto: http\r\nX-Request-Id: 1\r\n\r\n",
	} {
		var parsed fasthttp.RequestHeader
		parsed.DisableNormalizing()
		var h http1.Head
		var r Request
		if err := parsed.Read(bufio.NewReader(strings.NewReader(in))); err != nil {
			t.Fatalf("%q: %v", in, err)
		}
		if p := cmp.Or(h.Check(&parsed), r.Read(&h)); p != nil {
			t.Fatalf("%q: got %+v, want a valid request", in, p)
		}
		if got := r.Build(client{}, false).Header.String(); got != want {
			t.Errorf("%q: got\n%q, want\n%q", in, got, want)
		}
	}
}
