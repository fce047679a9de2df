package browser

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/chromedp"
	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/test/harness"
)

// streamResponses describes the responses to a page's requests for its event stream.
type streamResponses struct {
	node    atomic.Value // name of the node that served the latest stream
	refused atomic.Int64
}

func recordStreams(b *browser) *streamResponses {
	b.t.Helper()
	r := new(streamResponses)
	err := chromedp.Listen(b.ctx, func(e any) {
		event, ok := e.(*network.EventResponseReceived)
		switch {
		case !ok || event.Type != network.ResourceTypeEventSource:
		case event.Response.Status == http.StatusOK:
			r.node.Store(fmt.Sprint(event.Response.Headers["Dengine-Node"]))
		default:
			r.refused.Add(1)
		}
	})
	if err != nil {
		b.t.Fatal(err)
	}
	return r
}

func TestGuidesLivePageFollowsFaults(t *testing.T) {
	t.Parallel()
	findChromium(t)
	c := harness.Start(t, harness.Options{Programs: harness.GuidePrograms(t, "../.."), Relays: true})
	b := openBrowser(t, "http://"+c.Frontend+"/live")
	streams := recordStreams(b)
	b.do(chromedp.Reload())

	likes := 0
	likeAndSeeIt := func() {
		t.Helper()
		if resp := c.Do(http.MethodPost, "http://"+c.Frontend+"/api/likes/ada", ""); resp.Status != http.StatusOK {
			t.Fatalf("like: status = %d, want 200", resp.Status)
		}
		likes++
		b.waitForText("#list", "^likes/ada "+strconv.Itoa(likes)+"$")
	}
	serving := func() *harness.Process {
		t.Helper()
		for _, p := range c.Nodes {
			if p.Name == streams.node.Load() {
				return p
			}
		}
		t.Fatalf("the stream is served by %v, which is not a node", streams.node.Load())
		return nil
	}
	likeAndSeeIt()

	killed := serving()
	killed.Kill()
	likeAndSeeIt()
	killed.Start()
	c.WaitReady()

	frozen := serving()
	frozen.Signal(syscall.SIGSTOP)
	likeAndSeeIt()
	frozen.Signal(syscall.SIGCONT)
	c.WaitReady()

	var links []relay.Link // the balancer still reaches the node
	for _, p := range c.Nodes {
		links = append(links, relay.Both(serving().Name, p.Name)...)
	}
	heal := c.Net.Sever(links...)
	likeAndSeeIt()
	heal()
	c.WaitReady()

	// Without a majority, the balancer answers 503, after which only the page's own code tries again.
	c.Nodes[0].Kill()
	c.Nodes[1].Kill()
	outage, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	<-outage.Done()
	harness.Until(t, "the stream to be refused", func() bool { return streams.refused.Load() > 0 })
	c.Nodes[0].Start()
	c.Nodes[1].Start()
	c.WaitReady()
	likeAndSeeIt()

	if code := c.LB.Stop(); code != 0 {
		t.Errorf("the balancer exited with code %d, want 0", code)
	}
	c.LB.Start()
	c.WaitReady()
	likeAndSeeIt()
}
