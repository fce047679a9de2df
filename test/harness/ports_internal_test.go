package harness

import (
	"fmt"
	"net"
	"testing"

	"github.com/dengine/dengine/internal/network/freeport"
)

func TestAllocatedPortsCannotBeReservedAgain(t *testing.T) {
	t.Parallel()
	offset := FreeOffset(t, 3, 8080, 9080)

	for _, base := range []int{8080, 9080} {
		for port := base + offset; port < base+offset+3; port++ {
			if _, _, err := freeport.Reserve(port); err == nil {
				t.Errorf("port %d was reserved twice", port)
			}
			ln, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
			if err != nil {
				t.Error(err)
				continue
			}
			ln.Close()
		}
	}
}
