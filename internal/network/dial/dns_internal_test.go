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

// fakeDNS is a DNS server that gives the same answer for every name.
type fakeDNS struct {
	rcode byte          // 2 for SERVFAIL, 3 for NXDOMAIN
	ip    net.IP        // nil if there is no address
	delay time.Duration // how long to wait before responding
}

// respond answers a single DNS-over-TCP query (RFC 1035, section 4.2.2).
func (d *fakeDNS) respond(ctx context.Context, c net.Conn) {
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
	response := append([]byte{query[0], query[1], 0x85, 0x80 | d.rcode, 0, 1, 0, 0, 0, 0, 0, 0}, query[12:end+5]...)
	if isTypeA := query[end+2] == 1; isTypeA && d.ip != nil {
		response[7] = 1
		response = append(append(response, 0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 5, 0, 4), d.ip.To4()...)
	}

	select {
	case <-time.After(d.delay):
		_, _ = c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
	case <-ctx.Done():
	}
}

// Once a host has been dialled, any of its ports can be reached without DNS. A DNS answer overrides
// the cached address even if it arrives late.
func TestCachedAddressIsUsedOnlyWhenDNSFails(t *testing.T) {
	t.Parallel()
	loopback, unreachable := net.IPv4(127, 0, 0, 1), net.IPv4(224, 0, 0, 1) // dialling a multicast address fails immediately
	for name, tt := range map[string]struct {
		dns           fakeDNS
		wantReachable bool
	}{
		"unresponsive server":          {fakeDNS{delay: time.Hour}, true},
		"server failure":               {fakeDNS{rcode: 2}, true},
		"name deleted":                 {fakeDNS{rcode: 3}, false},
		"address changed":              {fakeDNS{ip: unreachable}, false},
		"name deleted, late answer":    {fakeDNS{rcode: 3, delay: 100 * time.Millisecond}, false},
		"address changed, late answer": {fakeDNS{ip: unreachable, delay: 100 * time.Millisecond}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var cache hostCache
			var current atomic.Pointer[fakeDNS]
			dialDNS := func(context.Context, string, string) (net.Conn, error) {
				client, server := net.Pipe()
				go current.Load().respond(t.Context(), server)
				return client, nil
			}
			dialer := &net.Dialer{Resolver: &net.Resolver{PreferGo: true, Dial: dialDNS}}

			dial := func() error {
				ln, err := net.Listen("tcp", "127.0.0.1:0")
				if err != nil {
					t.Fatal(err)
				}
				defer ln.Close()

				_, port, _ := net.SplitHostPort(ln.Addr().String())
				conn, err := cache.dial(t.Context(), dialer, "n1.dengine.test.:"+port)
				if err != nil {
					return err
				}
				return conn.Close()
			}

			current.Store(&fakeDNS{ip: loopback})
			if err := dial(); err != nil {
				t.Fatal(err)
			}

			current.Store(&tt.dns)
			if !tt.wantReachable {
				for deadline := time.Now().Add(time.Minute); dial() == nil; { // retry until the late answer arrives
					if time.Now().After(deadline) {
						t.Fatal("still dialling the stale cached address after a minute")
					}
				}
				return
			}
			for range 2 {
				if err := dial(); err != nil {
					t.Errorf("dial did not fall back to the cached address: %v", err)
				}
			}
		})
	}
}
