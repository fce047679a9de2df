package matrix

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// The rule for streams is that a stream is current or it ends. Each stream client follows the key "news",
// and reconnects whenever its stream ends, as a browser does. After every fault, the trial publishes a new
// edition and waits for all of them to show it. A stream may only end if its own node was in trouble.

const (
	// maxReconnects limits the tries to get back to a client's own node, which may be down.
	maxReconnects = 12

	// streamTimeout is a little less than the time for which a node must be out of touch to lose its streams.
	streamTimeout = 2500 * time.Millisecond
)

// A stream is the state of a client that follows the news.
type stream struct {
	home       string    // the node that it should use, so that every node has streams when a fault strikes
	node       string    // the node that it uses; empty until the first message
	body       io.Reader // nil if the stream is not open
	reconnects int       // tries to get home since the last new edition
	endings    []ending
}

// An ending records that a stream ended although its node had not failed.
type ending struct {
	at     time.Time
	detail string
}

// A streamFormat describes how to open a kind of stream and how to read its next message.
type streamFormat struct {
	headers []string
	status  int
	read    func(io.Reader) (string, error)
}

var (
	eventStream = streamFormat{[]string{"Accept: text/event-stream"}, http.StatusOK, readEvent}
	webSocket   = streamFormat{[]string{
		"Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
	}, http.StatusSwitchingProtocols, readFrame}
)

func readEvent(r io.Reader) (string, error) {
	var event []byte
	for next := make([]byte, 1); !strings.HasSuffix(string(event), "\n\n"); event = append(event, next...) {
		if _, err := io.ReadFull(r, next); err != nil {
			return "", err
		}
	}
	return strings.TrimSpace(strings.TrimPrefix(string(event), "data:")), nil
}

// readFrame reads a WebSocket frame of less than 126 bytes.
func readFrame(r io.Reader) (string, error) {
	var head [2]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return "", err
	}
	payload := make([]byte, head[1])
	_, err := io.ReadFull(r, payload)
	return string(payload), err
}

// follow returns a step that waits for the stream's next message or its end. It opens the stream if necessary.
func follow(line string, format streamFormat) step {
	return func(c *client) error {
		if c.stream.body == nil {
			if err := c.openStream(req(line, format.headers...).wants(format.status)); err != nil {
				c.closeStream()
				time.Sleep(pollInterval) // these clients don't pause otherwise
				return err
			}
		}

		_ = c.socket.SetDeadline(time.Now().Add(harness.WaitTimeout)) // if it is closed, so is the stream
		message, err := format.read(c.stream.body)
		if err != nil {
			return c.streamEnded(err)
		}
		return c.show(message)
	}
}

func (c *client) openStream(r request) error {
	if err := c.send([]request{r}); err != nil {
		return &failure{symptom: symptomOf(err, noResponse), detail: err.Error()}
	}
	resp, err := http.ReadResponse(c.reader, nil) //nolint:bodyclose // closeStream closes the socket
	if err != nil {
		return &failure{symptom: symptomOf(err, noResponse), detail: err.Error()}
	}
	if resp.StatusCode != r.status {
		return &failure{symptom: errorStatus, detail: resp.Status, status: resp.StatusCode, request: r}
	}

	c.stream.body = resp.Body
	if resp.StatusCode == http.StatusSwitchingProtocols {
		c.stream.body = c.reader
	}
	return nil
}

func (c *client) closeStream() {
	c.close()
	c.inFlight.Store(false)
	c.stream.body, c.stream.node = nil, ""
}

// streamEnded takes note of the end of the stream. One that ends before its first message could have been on any node.
func (c *client) streamEnded(err error) error {
	defer c.closeStream()
	if symptomOf(err, cutOff) == timedOut {
		return &failure{symptom: timedOut, detail: fmt.Sprintf("the stream from %q is silent", c.stream.node)}
	}

	if !c.troubled.includes(c.stream.node) {
		c.stream.endings = append(c.stream.endings, ending{time.Now(), fmt.Sprintf("the stream from %q ended with %v", c.stream.node, err)})
	}
	return nil
}

// show handles a message. Once the client is up to date, it goes back to its own node.
func (c *client) show(message string) error {
	node, value, _ := strings.Cut(message, " ")
	edition, err := strconv.ParseInt(value, 10, 64)
	if err != nil {
		return fmt.Errorf("the message is %q, want a node and an edition", message)
	}
	c.stream.node = node

	switch shown := c.edition.Load(); {
	case edition < shown:
		return fmt.Errorf("%s sent edition %d after the client had seen %d", node, edition, shown)
	case edition > shown:
		c.edition.Store(edition)
		c.stream.reconnects = 0
	}

	if node != c.stream.home && c.stream.reconnects < maxReconnects {
		c.stream.reconnects++
		c.closeStream()
	}
	return nil
}

// publish writes the next edition of the news.
func (tr *trial) publish() error {
	defer tr.balancer.close() // it may be idle for longer than the balancer allows
	tr.edition++
	body := fmt.Sprintf(`{"then":[{"put":"news","value":"%d"},{"put":"watched/news","value":"%[1]d"}]}`, tr.edition)
	_, err := tr.balancer.do(req("POST /kv/txn").with(body))
	return err
}

// nextEdition publishes the news once the cluster has recovered. It returns the progress that each
// stream client must then make.
func (tr *trial) nextEdition() map[*client]int64 {
	tr.t.Helper()
	tr.awaitLeader()
	if err := tr.publish(); err != nil {
		tr.t.Errorf("writing the key that streams follow: %v", err)
		return nil
	}

	want := map[*client]int64{}
	for _, c := range tr.clients {
		if c.row.is(follows) {
			want[c] = tr.edition
		}
	}
	return want
}

// judgeEndings records a failure for each stream that ended on a healthy node. The clients must have stopped.
// On a busy machine, an election can take so long that no node counts as healthy.
func (tr *trial) judgeEndings() {
	var stall time.Duration
	for _, c := range tr.clients {
		if c.row.name == "PUT" {
			stall = c.slowest
		}
	}

	for _, c := range tr.clients {
		for _, e := range c.stream.endings {
			if stall >= streamTimeout {
				tr.t.Logf("%s: %s, but a write had to wait for %v", c.row.name, e.detail, stall)
				continue
			}
			c.failures = append(c.failures, timedFailure{&failure{symptom: endedNeedlessly, detail: e.detail}, e.at})
		}
	}
}

// A nodeSet is a set of nodes that is safe for concurrent use.
type nodeSet struct{ names sync.Map }

func (s *nodeSet) add(nodes ...*harness.Process) {
	for _, p := range nodes {
		s.names.Store(p.Name, true)
	}
}

// includes reports whether the named node is in the set. The empty name matches any node.
func (s *nodeSet) includes(name string) bool {
	for member := range s.names.Range {
		if name == "" || member == name {
			return true
		}
	}
	return false
}
