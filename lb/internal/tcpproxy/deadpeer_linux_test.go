package tcpproxy

import (
	"testing"

	"github.com/dengine/dengine/internal/network/sock"
	"github.com/dengine/dengine/test/harness"
)

// Idle links are not checked, so the check has to resume with the next message.
func TestDeadPeerIsDetectedAfterLinkWasIdle(t *testing.T) {
	t.Parallel()
	harness.RequirePacketLoss(t)
	client, clientSide := tcpPair(t)
	serverSide, _ := tcpPair(t)
	l := &link{client: clientSide, server: serverSide, duplex: newDuplex(clientSide, serverSide)}
	l.committed.Store(true)
	go l.forward(clientIndex) // ends when the connections are closed

	for range 3 {
		if l.hasDeadPeer() {
			t.Fatal("an idle link has a dead peer")
		}
	}

	harness.DropPackets(t, serverSide)
	if _, err := client.Write([]byte("?")); err != nil {
		t.Fatal(err)
	}
	harness.Until(t, "a retransmission", func() bool { return sock.Retransmits(serverSide) > 0 })
	harness.Until(t, "the server to count as dead", l.hasDeadPeer)
}
