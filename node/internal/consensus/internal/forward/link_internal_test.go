package forward

import (
	"io"
	"net/rpc"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

func TestCallFailsIfLeaderDisconnectsDuringBlockedWrite(t *testing.T) {
	t.Parallel()
	responses, leaderOut := io.Pipe()
	leaderIn, requests := io.Pipe()
	defer leaderIn.Close()
	conn := struct {
		io.Reader
		io.WriteCloser
	}{responses, requests}
	l := &link{client: rpc.NewClient(closeOnReadError{conn}), close: func(error) {}}

	result := make(chan error, 1)
	go func() {
		_, err := call[Reply](t.Context(), l, "Leader.Settle", uint64(1))
		result <- err
	}()

	// The leader reads only the first byte of the request.
	if _, err := leaderIn.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	leaderOut.Close()

	select {
	case err := <-result:
		if err == nil {
			t.Error("call succeeded, want an error")
		}
	case <-time.After(harness.WaitTimeout):
		t.Error("call is still blocked after the leader disconnected")
	}
}
