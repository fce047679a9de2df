package httpapi

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/test/harness"
)

// The handler for other servers sends the same responses as the port of the API.
func TestHandlerAnswersAsThePortDoes(t *testing.T) {
	t.Parallel()
	s := alone(t)
	store(t, s)
	own := httptest.NewServer(NewHandler(s.Node))
	defer own.Close()
	ask := func(addr, request string) (*http.Response, string) {
		t.Helper()
		c := dial(t, addr)
		method, _, _ := strings.Cut(request, " ")
		if _, err := io.WriteString(c, request); err != nil {
			t.Fatal(err)
		}
		resp, err := http.ReadResponse(bufio.NewReader(c), &http.Request{Method: method})
		if err != nil {
			t.Fatalf("%q: %v", request, err)
		}
		body, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatalf("%q: %v", request, err)
		}
		return resp, string(body)
	}
	const end = " HTTP/1.1\r\nHost: x\r\nConnection: close\r\n"
	for _, request := range []string{
		"GET /kv/a" + end + "\r\n", "HEAD /kv/a" + end + "\r\n", "GET /kv/a//b/../c" + end + "\r\n", "GET /kv/a%2F%2Fb/../c" + end + "\r\n", "GET /kv/missing" + end + "\r\n",
		"GET /kv/latin" + end + "Accept: application/octet-stream\r\n\r\n", "GET /kv/latin" + end + "If-None-Match: *\r\n\r\n",
		"GET /kv?prefix=a&limit=2" + end + "\r\n", "GET /kv?limit=x" + end + "\r\n", "GET /kv/a?consistency=%65ventual" + end + "\r\n", "GET /elsewhere" + end + "\r\n", "GET /" + end + "\r\n",
		"PUT /kv/new" + end + "Content-Length: 3\r\nIf-Match: *\r\n\r\nabc", "PUT /kv/new" + end + "Dengine-Acked: 3\r\nDengine-ttl: 3\r\nContent-Length: 0\r\n\r\n",
		"PATCH /kv/a" + end + "Content-Length: 0\r\n\r\n", "GET /dengine/mux" + end + "\r\n",
		"POST /kv/get" + end + "Content-Type: application/json\r\nContent-Length: 17\r\n\r\n{\"keys\":[\"zero\"]}",
	} {
		want, wantBody := ask(s.Addr(), request)
		got, gotBody := ask(own.Listener.Addr().String(), request)
		for _, differs := range []string{"Date", protocol.HeaderIndex} {
			want.Header.Del(differs)
			got.Header.Del(differs)
		}
		var a, b bytes.Buffer
		_ = want.Header.Write(&a) // to memory
		_ = got.Header.Write(&b)
		if got.StatusCode != want.StatusCode || gotBody != wantBody || got.ContentLength != want.ContentLength || a.String() != b.String() {
			t.Errorf("%q is answered\n%d %s%s\nand by the port\n%d %s%s", request, got.StatusCode, b.String(), gotBody, want.StatusCode, a.String(), wantBody)
		}
	}
	big := "PUT /kv/a" + end + "Content-Length: 99999999\r\n\r\n"
	if resp, body := ask(own.Listener.Addr().String(), big); resp.StatusCode != http.StatusRequestEntityTooLarge || resp.Header.Get(protocol.HeaderOutcome) != "not-applied" {
		t.Errorf("a body that is too large: %+v %s", resp, body)
	}
}

// Programs test their handlers with requests of http.NewRequest, whose Body is nil.
func TestHandlerTakesARequestWithoutABody(t *testing.T) {
	t.Parallel()
	s := alone(t)
	store(t, s)
	r, err := http.NewRequest(http.MethodGet, "/kv/a", nil)
	if err != nil {
		t.Fatal(err)
	}
	w := httptest.NewRecorder()
	if NewHandler(s.Node).ServeHTTP(w, r); w.Code != http.StatusOK {
		t.Errorf("%d %s", w.Code, w.Body)
	}
}

// dial connects to a port. The connection has a deadline, and ends with the test.
func dial(t *testing.T, addr string) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	if err := c.SetDeadline(time.Now().Add(harness.Patience)); err != nil {
		t.Fatal(err)
	}
	return c
}
