package engine_test

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// dialMux opens a multiplexed connection to node i.
func (c *cluster) dialMux(i int) (net.Conn, *bufio.Reader) {
	c.T.Helper()
	conn, err := net.Dial("tcp", c.Member(i).HTTP)
	if err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(func() { _ = conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(harness.WaitTimeout)); err != nil {
		c.T.Fatal(err)
	}

	if _, err := io.WriteString(conn, upgradeRequest); err != nil {
		c.T.Fatal(err)
	}

	r := protocol.NewFrameReader(conn)
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		c.T.Fatalf("reading the upgrade response: %v", err)
	}
	if resp.StatusCode != http.StatusSwitchingProtocols {
		c.T.Fatalf("upgrade status = %d, want 101", resp.StatusCode)
	}
	if got := resp.Header.Get("Upgrade"); got != "dengine-mux" {
		c.T.Fatalf("Upgrade header = %q, want dengine-mux", got)
	}
	return conn, r
}

const upgradeRequest = "GET /dengine/mux HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: dengine-mux\r\n\r\n"

// frame wraps request in a mux frame with the given ID.
func frame(id uint32, request string) []byte {
	b := binary.BigEndian.AppendUint32(nil, uint32(len(request)))
	return append(binary.BigEndian.AppendUint32(b, id), request...)
}

// readMuxResponse reads the next response and returns it along with its request's ID.
func (c *cluster) readMuxResponse(r *bufio.Reader) (uint32, clustertest.Response) {
	c.T.Helper()
	id, payload, err := protocol.ReadFrame(r)
	if err != nil {
		c.T.Fatal(err)
	}

	resp, err := http.ReadResponse(bufio.NewReader(strings.NewReader(string(payload))), nil)
	if err != nil {
		c.T.Fatal(err)
	}
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		c.T.Fatal(err)
	}
	return id, clustertest.Response{Status: resp.StatusCode, Header: resp.Header, Body: string(body)}
}

// Many writes in a session can share one connection. Each response carries its request's ID, and a
// retry on a different connection receives the stored response.
func TestWritesInSessionCanShareMultiplexedConnection(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	leader := c.Leader()
	session := c.OpenSession(leader)
	conn, r := c.dialMux(leader)

	const writes = 100
	put := func(n int) string {
		return fmt.Sprintf("PUT /kv/b%d HTTP/1.1\r\nHost: x\r\n%s\r\nDengine-Sequence: %d\r\nContent-Length: 1\r\n\r\nx",
			n, session, n+1)
	}
	var frames []byte
	for n := range writes {
		frames = append(frames, frame(uint32(n), put(n))...)
	}
	if _, err := conn.Write(frames); err != nil {
		t.Fatal(err)
	}

	seen := make(map[uint32]clustertest.Response)
	for range writes {
		id, resp := c.readMuxResponse(r)
		desc := fmt.Sprint("write ", id)
		wantStatus(t, desc, resp, 200, "")
		wantHeader(t, desc, resp, "Dengine-Sequence", fmt.Sprint(id+1))
		wantHeader(t, desc, resp, "Dengine-Node", c.Configs[leader].Name)
		seen[id] = resp
	}
	if len(seen) != writes {
		t.Errorf("got responses for %d writes, want %d", len(seen), writes)
	}

	retry := c.Do("PUT", c.API(leader, "/kv/b7"), "x", session, "Dengine-Sequence: 8")
	wantStatus(t, "retry", retry, 200, "")
	wantHeader(t, "retry", retry, "Idempotency-Replayed", "true")
	wantHeader(t, "retry", retry, "Dengine-Index", seen[7].Header.Get("Dengine-Index"))

	if _, err := conn.Write(frame(0, upgradeRequest)); err != nil {
		t.Fatal(err)
	}
	if _, resp := c.readMuxResponse(r); resp.Status != protocol.StatusDeclined {
		t.Errorf("upgrading the same connection twice: response = %+v, want one with status %d", resp, protocol.StatusDeclined)
	}

	follower := c.Others(leader)[0]
	conn, r = c.dialMux(follower)
	if _, err := conn.Write(frame(0, put(0))); err != nil {
		t.Fatal(err)
	}
	_, resp := c.readMuxResponse(r)
	wantStatus(t, "write on a follower", resp, 503, "not_leader")
	wantHeader(t, "write on a follower", resp, "Dengine-Outcome", "not-applied")

	resp = c.Do("GET", c.API(leader, "/dengine/mux"), "")
	wantStatus(t, "GET /dengine/mux without Upgrade", resp, 426, "upgrade_required")
}

// Close responds to in-flight writes, but does not wait for clients to close idle connections.
func TestShutdownDrainsMultiplexedConnections(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	leader := c.Leader()
	session := c.OpenSession(leader)
	conn, r := c.dialMux(leader)
	idle, _ := c.dialMux(leader)

	const writes = 64
	for n := range writes {
		req := fmt.Sprintf("PUT /kv/c%d HTTP/1.1\r\nHost: x\r\n%s\r\nDengine-Sequence: %d\r\nContent-Length: 1\r\n\r\nx",
			n, session, n+1)
		if _, err := conn.Write(frame(uint32(n), req)); err != nil {
			t.Fatal(err)
		}
	}
	// Wait for one response, so that we know the rest have arrived or are in flight.
	if id, resp := c.readMuxResponse(r); resp.Status != 200 {
		t.Fatalf("response to write %d = %+v, want one with status 200", id, resp)
	}

	start := time.Now()
	c.Stop(leader)
	if elapsed := time.Since(start); elapsed > harness.WaitTimeout/2 {
		t.Errorf("Close took %v, want at most %v", elapsed, harness.WaitTimeout/2)
	}

	for {
		_, payload, err := protocol.ReadFrame(r)
		if err != nil {
			break
		}
		if !strings.HasPrefix(string(payload), "HTTP/1.1 200 ") && !strings.Contains(string(payload), "Dengine-Outcome: ") {
			t.Errorf("response during shutdown = %q, want status 200 or a Dengine-Outcome header", payload)
		}
	}

	switch _, err := idle.Read(make([]byte, 1)); {
	case err == nil:
		t.Error("idle connection received data, want it to be closed")
	case errors.Is(err, os.ErrDeadlineExceeded):
		t.Error("reading from the idle connection timed out, want the connection to be closed")
	}
}

// Every write on a mux receives its own response, even when several share a log entry.
func TestEachMultiplexedWriteGetsItsOwnResponse(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s, func(cfg *engine.Config) {
		// Force the writes to span several entries.
		cfg.MaxValueBytes = 1000
		cfg.MaxEntryBytes = 20_000
	})
	leader := c.Leader()
	session := c.OpenSession(leader)
	conn, r := c.dialMux(leader)

	const writes = 50
	var frames []byte
	for n := 1; n <= writes; n++ {
		extraHeaders := ""
		if n%10 == 0 {
			extraHeaders = fmt.Sprintf("Idempotency-Key: k%d\r\n", n)
		}
		value := fmt.Sprintf("%01000d", n)
		req := fmt.Sprintf("PUT /kv/f%d HTTP/1.1\r\nHost: x\r\n%s\r\nDengine-Sequence: %d\r\n%sContent-Length: %d\r\n\r\n%s",
			n, session, n, extraHeaders, len(value), value)
		frames = append(frames, frame(uint32(n), req)...)
	}
	if _, err := conn.Write(frames); err != nil {
		t.Fatal(err)
	}

	for range writes {
		n, resp := c.readMuxResponse(r)
		desc := fmt.Sprint("write ", n)
		wantStatus(t, desc, resp, 200, "")
		wantBody(t, desc, resp, "{}\n")

		got := c.Do("GET", c.API(leader, fmt.Sprintf("/kv/f%d", n)), "")
		wantBody(t, "GET after "+desc, got, fmt.Sprintf(`{"value":"%01000d"}`, n))
		wantHeader(t, desc, resp, "ETag", got.Header.Get("ETag"))
		wantHeader(t, desc, resp, "Dengine-Writes", got.Header.Get("Dengine-Writes"))
	}
}

// A mux only serves reads of small values. For any other read, the node tells the balancer to use a
// dedicated connection, and the mux stays usable.
func TestMultiplexedConnectionDeclinesLargeOrSlowReads(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	leader := c.Leader()
	c.Do("PUT", c.API(leader, "/kv/short"), "x")
	c.Do("PUT", c.API(leader, "/kv/long"), strings.Repeat("x", 100_000))
	c.Do("PUT", c.API(leader, "/kv/escaped"), strings.Repeat("\x01", 16_000))

	conn, r := c.dialMux(c.Others(leader)[0])
	for key, want := range map[string]int{
		"short": 200, "none": 200, "": 400, "long": protocol.StatusDeclined, "escaped": protocol.StatusDeclined,
	} {
		body := `{"keys":["` + key + `"]}`
		request := fmt.Sprintf("POST /kv/get HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
		if _, err := conn.Write(frame(0, request)); err != nil {
			t.Fatal(err)
		}
		if _, resp := c.readMuxResponse(r); resp.Status != want {
			t.Errorf("POST /kv/get for key %q: status = %d, want %d", key, resp.Status, want)
		}
	}

	for request, want := range map[string]int{
		"GET /kv/short HTTP/1.1":                                     200,
		"GET /kv/none HTTP/1.1":                                      404,
		"GET /kv/short?a HTTP/1.1":                                   400,
		"GET /kv/long HTTP/1.1":                                      protocol.StatusDeclined,
		"GET /kv/escaped HTTP/1.1":                                   protocol.StatusDeclined,
		"GET /kv HTTP/1.1":                                           protocol.StatusDeclined,
		"HEAD /kv/short HTTP/1.1":                                    protocol.StatusDeclined,
		"GET /kv/short HTTP/1.1\r\nDengine-Min-Index: 1000000":       protocol.StatusDeclined,
		"GET /kv/short?" + strings.Repeat("<", 15_000) + " HTTP/1.1": 400,
	} {
		if _, err := conn.Write(frame(0, request+"\r\nHost: x\r\n\r\n")); err != nil {
			t.Fatal(err)
		}
		if _, resp := c.readMuxResponse(r); resp.Status != want {
			t.Errorf("%.40q: status = %d, want %d", request, resp.Status, want)
		}
	}
}
