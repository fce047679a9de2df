package browser

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

func TestMessageDisappearsWhenAnotherTabBringsNodeBack(t *testing.T) {
	t.Parallel()
	b, _ := openCluster(t)

	b.press("Kill n1")
	b.waitForText(card("n1"), `killed \(SIGKILL\)`)
	b.waitForText("#advice", "start n1$")

	b.openTab()
	b.pressInNewTab("Bring back n1")
	b.waitFor(`window.tab.document.querySelector("#subline").textContent.startsWith("All 3")`)

	b.bringToFront()
	b.waitForText("#subline", "^All 3 nodes are serving")
	b.wantNoText("body", "start n1")
	b.wantNoText("#nodes", "killed") // only the events still say so
}

func TestFailureDisappearsWhenNodeIsBack(t *testing.T) {
	t.Parallel()
	b, up := openCluster(t)
	b.do(chromedp.EmulateViewport(360, 640, chromedp.EmulateMobile))
	run(t, up, "kill", "n1")

	squatter, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", 10001+up.Offset))
	if err != nil {
		t.Fatal(err)
	}
	defer squatter.Close()
	b.press("Bring back n1")
	b.waitForText(card("n1"), `Bring back at [\d:]+ failed: [^]*in use`)
	b.waitUntilInView(card("n1") + " .status")

	squatter.Close()
	run(t, up, "start", "n1")
	b.waitForText("#subline", "^All 3 nodes are serving")
	b.wantNoText("#nodes", "failed")
}

func TestPausedNodeIsShownAsPaused(t *testing.T) {
	t.Parallel()
	b, up := openCluster(t, "--faults")
	leader := b.waitForNewLeader("none")
	follower := followerOf(leader)

	run(t, up, "pause", follower)
	b.waitForText(card(follower)+" .badge", "^Paused$")
	b.waitForText("#subline", "^2 of 3 nodes are serving")

	// It stays that way once the health checks have failed.
	b.waitForText("#events", follower+" is paused")
	b.wantNoText(card(follower), "Down|Follower|reads/s")
	b.waitForText("#advice", "resume "+follower+"$")

	// One press undoes several faults.
	run(t, up, "partition", follower)
	b.waitForText("#advice", "heal "+follower+" && .* resume "+follower+"$")
	b.press("Bring back " + follower)
	b.waitForText("#subline", "^All 3 nodes are serving")
}

func TestPausedNodeGoesStraightBackToFollower(t *testing.T) {
	t.Parallel()
	b, _ := openCluster(t)
	leader := b.waitForNewLeader("none")

	b.press("Pause " + leader)
	b.waitForText("#failover-text", "There was no leader for") // by now, its health checks have failed
	badges := b.record(`document.querySelector('` + card(leader) + ` .badge').textContent`)
	b.press("Bring back " + leader)
	b.waitForText(card(leader)+" .badge", "^Follower$")

	if diff := cmp.Diff([]string{"Paused", "Follower"}, badges()); diff != "" {
		t.Errorf("badges mismatch (-want +got):\n%s", diff)
	}
}

func TestPageInvitesOnlyHarmlessKill(t *testing.T) {
	t.Parallel()
	const invitation = "Kill the leader"

	// If a stall outlasted the leader's lease, the page would show that instead of the invitation.
	b, _ := openCluster(t, "--node-arg=--heartbeat-timeout=5s")
	b.waitForText("#failover-text", invitation)

	b.press("Kill " + followerOf(b.waitForNewLeader("none")))
	b.waitForText("#subline", "^2 of 3 nodes are serving")
	b.wantNoText("header", invitation)

	single := harness.Up(t, "--nodes", "1")
	b.do(chromedp.Navigate(strings.Fields(single.Row("live page"))[0]))
	b.waitForText("#subline", "^The node is serving")
	b.waitUntilEnabled("Kill n1")
	b.wantNoText("header", invitation)
}

func TestButtonsStayInPlaceOnNarrowScreens(t *testing.T) {
	t.Parallel()
	for _, width := range []int64{390, 800} {
		t.Run(fmt.Sprint(width), func(t *testing.T) {
			t.Parallel()
			b, up := openCluster(t)
			b.do(chromedp.EmulateViewport(width, 844, chromedp.EmulateMobile))
			startLoad(t, b, up)
			leader := b.waitForNewLeader("none")
			b.waitUntilEnabled("Kill " + leader)
			positions := b.record(`[...document.querySelectorAll("button.kill")].map(b => Math.round(b.getBoundingClientRect().y + scrollY)).join()`)
			b.screenshot(fmt.Sprint("before at ", width))

			b.press("Kill " + leader)
			next := b.waitForNewLeader(leader)
			b.waitForText("#failover-text", "No request failed")
			b.screenshot(fmt.Sprint("failover at ", width))
			b.press("Kill " + next)
			b.waitForText("h1", "^No majority$")
			b.screenshot(fmt.Sprint("outage at ", width))
			b.press("Bring back " + leader)
			b.waitForText("#subline", "^2 of 3 nodes are serving")

			if got := positions(); len(got) != 1 {
				t.Errorf("the buttons moved; they were at the heights %q", got)
			}
		})
	}
}

type point struct{ X, Y float64 }

// buttonPositions returns the position of each button on the page.
func (b *browser) buttonPositions() []point {
	b.t.Helper()
	return evaluate[[]point](b, `[...document.querySelectorAll("button")].map(b => b.getBoundingClientRect())
		.map(box => ({X: box.x + scrollX, Y: box.y + scrollY}))`)
}

// lowerEdge returns a point in the viewport that is just inside the bottom of a button.
func (b *browser) lowerEdge(label string) point {
	b.t.Helper()
	return evaluate[point](b, `(box => ({X: box.x + box.width / 2, Y: box.bottom - 3}))(
		document.querySelector('`+button(label)+`').getBoundingClientRect())`)
}

// click clicks with the mouse. count is 2 for the second half of a double click.
func (b *browser) click(at point, count int) {
	b.t.Helper()
	b.do(chromedp.MouseClickXY(at.X, at.Y, chromedp.ClickCount(count)))
}

// waitUntilInView waits until all of an element is in the viewport, with nothing on top of it.
func (b *browser) waitUntilInView(selector string) {
	b.t.Helper()
	b.waitFor(`(el => {
		const box = el.getBoundingClientRect();
		return el.contains(document.elementFromPoint(box.x + box.width / 2, box.top + 1)) && box.bottom <= innerHeight;
	})(document.querySelector('` + selector + `'))`)
}

func TestDoubleClickOnBringBackLeavesNodeRunning(t *testing.T) {
	t.Parallel()
	b, up := openCluster(t)
	follower := followerOf(b.waitForNewLeader("none"))
	before := b.buttonPositions()

	b.press("Pause " + follower)
	b.waitUntilEnabled("Bring back " + follower)
	if diff := cmp.Diff(before, b.buttonPositions()); diff != "" {
		t.Errorf("the buttons moved (-before +after):\n%s", diff)
	}

	// The worst case is that the page is redrawn between the clicks, or even scrolled.
	at := b.lowerEdge("Bring back " + follower)
	b.click(at, 1)
	b.waitUntilEnabled("Pause " + follower)
	b.waitFor(`(fetch => !!(window.fetch = (...args) => (window.sent = args[0], fetch(...args))))(window.fetch)`)
	b.click(at, 2)
	b.click(b.lowerEdge("Pause "+follower), 2)

	if sent := evaluate[string](b, `window.sent ?? ""`); sent != "" {
		t.Errorf("the second click sent %s", sent)
	}
	b.waitForText("#subline", "^All 3 nodes are serving")
	if status, _, _ := up.Run("status"); strings.Contains(status, "paused") {
		t.Errorf("a node is paused:\n%s", status)
	}
}

func TestFocusStaysAndResultIsInViewAtPhoneWidth(t *testing.T) {
	t.Parallel()
	b, _ := openCluster(t, "--faults")
	b.do(chromedp.EmulateViewport(360, 640, chromedp.EmulateMobile))

	for _, name := range []string{"n1", "n3"} {
		for _, step := range []struct{ button, result string }{{"Kill", "Down"}, {"Bring back", "Follower|Leader"}} {
			label := step.button + " " + name
			b.do(chromedp.Evaluate[chromedp.Void](`scrollBy(0, document.querySelector('` + button(label) + `').getBoundingClientRect().bottom - innerHeight)`))
			b.press(label)

			b.waitForText(card(name)+" .badge", step.result)
			b.waitFor(`document.activeElement.ariaLabel === "` + label + `"`)
			b.waitUntilInView(card(name) + " .badge")
			b.waitUntilInView(card(name) + " .activity")
		}
	}

	// The headline has been scrolled away, but the leader is still in view.
	b.waitUntilInView("#glance")
	b.waitForText("#glance", `^n\d is the leader`)
	b.waitFor(`document.documentElement.scrollWidth <= 360`)
}
