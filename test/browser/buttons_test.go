package browser

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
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
	b.wantNoText("body", "killed|start n1")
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
