package dial

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"
)

// zone is what a DNS server responds for every name.
type zone struct {
	code  byte          // 2: server failure; 3: no such name
	ip    net.IP        // nil if there is no address
	delay time.Duration // before the response
}

// respond answers one query in the format of DNS over TCP (RFC 1035, 4.2.2).
func (z *zone) respond(ctx context.Context, c net.Conn) {
	defer c.Close()
	var size uint16
	if binary.Read(c, binary.BigEndian, &size) != nil {
		return
	}
	query := make([]byte, size)
	if _, err := io.ReadFull(c, query); err != nil {
		return
	}
	end := 12
	for query[end] != 0 {
		end += 1 + int(query[end])
	}
	response := append([]byte{query[0], query[1], 0x85, 0x80 | z.code, 0, 1, 0, 0, 0, 0, 0, 0}, query[12:end+5]...)
	if asksForIPv4 := query[end+2] == 1; asksForIPv4 && z.ip != nil {
		response[7] = 1
		response = append(append(response, 0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 5, 0, 4), z.ip.To4()...)
	}
	select {
	case <-time.After(z.delay):
		_, _ = c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
	case <-ctx.Done():
	}
}

// A host that was reached once is reached without the DNS server, also at another port. A response
// of the server replaces the last address, even if the response is late.
func TestLastAddress(t *testing.T) {
	t.Parallel()
	home, elsewhere := net.IPv4(127, 0, 0, 1), net.IPv4(224, 0, 0, 1) // TCP rejects the latter at once
	for name, tt := range map[string]struct {
		then    zone
		reached bool
	}{
		"a silent server":       {zone{delay: time.Hour}, true},
		"a failing server":      {zone{code: 2}, true},
		"a deleted name":        {zone{code: 3}, false},
		"a new address":         {zone{ip: elsewhere}, false},
		"a late, deleted name":  {zone{code: 3, delay: 100 * time.Millisecond}, false},
		"a late, other address": {zone{ip: elsewhere, delay: 100 * time.Millisecond}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var known hosts
			var now atomic.Pointer[zone]
			dialer := &net.Dialer{Resolver: &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
				client, server := net.Pipe()
				go now.Load().respond(t.Context(), server)
				return client, nil
			}}}
			dial := func() error {
				ln, err := net.Listen("tcp", "127.0.0.1:0")
				if err != nil {
					t.Fatal(err)
				}
				defer ln.Close()
				_, port, _ := net.SplitHostPort(ln.Addr().String())
				conn, err := known.dial(t.Context(), dialer, "n1.dengine.test.:"+port)
				if err != nil {
					return err
				}
				return conn.Close()
			}
			now.Store(&zone{ip: home})
			if err := dial(); err != nil {
				t.Fatal(err)
			}
			now.Store(&tt.then)
			if !tt.reached {
				for end := time.Now().Add(time.Minute); dial() == nil; { // until a late response has arrived
					if time.Now().After(end) {
						t.Fatal("the last address is still in use")
					}
				}
				return
			}
			for range 2 {
				if err := dial(); err != nil {
					t.Errorf("error = %v, want a connection to the last address", err)
				}
			}
		})
	}
}
