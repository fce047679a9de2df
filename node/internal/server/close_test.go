package server_test

import (
	"errors"
	"net"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// The other nodes replace a failed leader once its Raft port has closed. That must not wait for the
// grace that the API port gives to idle connections.
func TestFailedNodeClosesRaftPortBeforeWaitingForClients(t *testing.T) {
	t.Parallel()
	cfg, ports := loneNode(t.TempDir())
	addrs := harness.FreePorts(t, 2)
	cfg.RaftListen, ports.Listen = addrs[0], addrs[1]
	s := openReady(t, cfg, ports).Server

	idle, err := net.Dial("tcp", ports.Listen)
	mustSucceed(t, err)
	defer idle.Close()
	sendHead(t, idle, "GET /kv/a HTTP/1.1")
	mustSucceed(t, readHead(t, idle).Body.Close())

	s.Node.Group.Fail(errors.New("the disk is broken"))
	go s.Close() // the cleanup waits for it

	harness.Eventually(t, "the API port to close", func() error {
		if isListening(ports.Listen) {
			return errors.New("it is still open")
		}
		return nil
	})
	if isListening(cfg.RaftListen) {
		t.Error("the Raft port is still open while the API port waits for its clients")
	}
}

func isListening(addr string) bool {
	conn, err := net.Dial("tcp", addr)
	if err == nil {
		conn.Close()
	}
	return err == nil
}
