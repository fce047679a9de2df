package freeport_test

import (
	"errors"
	"net"
	"net/netip"
	"syscall"
	"testing"

	"github.com/dengine/dengine/internal/network/freeport"
)

func TestPortCannotBeReservedTwice(t *testing.T) {
	addr, release, err := freeport.Any()
	if err != nil {
		t.Fatal(err)
	}
	defer release()

	port := int(netip.MustParseAddrPort(addr).Port())
	if _, _, err := freeport.Reserve(port); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("second Reserve(%d) = %v, want EADDRINUSE", port, err)
	}

	ln, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatalf("listen on the reserved port: %v", err)
	}
	ln.Close()
}

func TestPortInUseCannotBeReserved(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()

	port := ln.Addr().(*net.TCPAddr).Port
	if _, _, err := freeport.Reserve(port); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("Reserve(%d) = %v, want EADDRINUSE", port, err)
	}
}
