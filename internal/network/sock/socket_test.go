package sock

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"testing"
	"time"
)

// connPair returns both ends of a TCP connection, with the first wrapped in a Conn.
func connPair(t *testing.T) (*Conn, net.Conn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	theirs, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	ours, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}

	conn := New(ours)
	if conn.socket == nil {
		t.Fatal("Conn.socket is nil after wrapping a TCP connection")
	}
	for _, c := range []net.Conn{conn, theirs} {
		t.Cleanup(func() { _ = c.Close() })
		if err := c.SetDeadline(time.Now().Add(time.Minute)); err != nil {
			t.Fatal(err)
		}
	}
	return conn, theirs
}

// Send more data than the kernel can buffer, in both directions at once.
func TestSocketTransfersLargeData(t *testing.T) {
	t.Parallel()
	ours, theirs := connPair(t)
	sent := make([]byte, 16<<20)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(sent)

	go func() {
		_, _ = io.Copy(theirs, theirs)
		_ = theirs.Close()
	}()
	go func() {
		if n, err := ours.Write(sent); n != len(sent) || err != nil {
			t.Errorf("Write = %d, %v; want %d, nil", n, err, len(sent))
		}
		_ = ours.Conn.(*net.TCPConn).CloseWrite()
	}()

	got, err := io.ReadAll(ours)
	if err != nil {
		t.Errorf("ReadAll: %v", err)
	}
	if !bytes.Equal(got, sent) {
		t.Errorf("the %d bytes received differ from the %d bytes sent", len(got), len(sent))
	}
	if n, err := ours.Read(make([]byte, 1)); n != 0 || err != io.EOF {
		t.Errorf("Read after EOF = %d, %v; want 0, EOF", n, err)
	}
}

func TestReadsAndWritesAreInterruptedByDeadlineOrClose(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		do   func(*Conn) error
		want error
	}{
		"deadline": {func(c *Conn) error { return c.SetDeadline(time.Now()) }, os.ErrDeadlineExceeded},
		"closed":   {(*Conn).Close, net.ErrClosed},
	} {
		for operation, block := range map[string]func(*Conn) error{
			"read": func(c *Conn) error { _, err := c.Read(make([]byte, 1)); return err },
			"write": func(c *Conn) error {
				for chunk := make([]byte, 1<<20); ; {
					if _, err := c.Write(chunk); err != nil {
						return err
					}
				}
			},
		} {
			t.Run(name+" "+operation, func(t *testing.T) {
				t.Parallel()
				ours, _ := connPair(t)
				if name == "deadline" { // deadlines must be set by the goroutine doing the I/O
					if err := tc.do(ours); err != nil {
						t.Fatal(err)
					}
				} else {
					time.AfterFunc(20*time.Millisecond, func() { _ = tc.do(ours) })
				}

				if err := block(ours); !errors.Is(err, tc.want) {
					t.Errorf("%s error = %v, want %v", operation, err, tc.want)
				}
			})
		}
	}
}

func TestReadAndWriteFailAfterPeerResetsConnection(t *testing.T) {
	t.Parallel()
	ours, theirs := connPair(t)
	if err := theirs.(*net.TCPConn).SetLinger(0); err != nil {
		t.Fatal(err)
	}
	_ = theirs.Close()

	if _, err := ours.Read(make([]byte, 1)); err == nil || err == io.EOF {
		t.Errorf("Read after the peer reset the connection returned %v, want a reset error", err)
	}
	if n, err := ours.Write([]byte("x")); n != 0 || err == nil {
		t.Errorf("Write after the peer reset the connection = %d, %v; want 0 and an error", n, err)
	}
}

func TestWriteNowReportsWhatTheKernelTook(t *testing.T) {
	t.Parallel()
	ours, theirs := connPair(t)
	data := make([]byte, 64<<20) // more than the kernel can buffer
	_, _ = rand.NewChaCha8([32]byte{2}).Read(data)

	sent := WriteNow(ours.Conn, data)
	if sent == 0 || sent == len(data) {
		t.Fatalf("WriteNow = %d, want part of %d bytes", sent, len(data))
	}
	if err := ours.CloseWrite(); err != nil {
		t.Fatal(err)
	}

	got, err := io.ReadAll(theirs)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, data[:sent]) {
		t.Errorf("the peer received %d bytes that differ from the first %d", len(got), sent)
	}
}
