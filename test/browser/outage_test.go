package browser

import (
	"fmt"
	"testing"

	"github.com/chromedp/chromedp"
)

func TestLongOutageShowsItsSecondsAndRemedyAtEveryWidth(t *testing.T) {
	t.Parallel()
	b, up := openCluster(t)
	run(t, up, "stop", "n1")
	run(t, up, "stop", "n2")
	b.waitForText("#events", "n2 was stopped")

	b.waitFor(`(parse => !!(JSON.parse = text => {
		const state = parse(text);
		if (state.failover) state.failover.start = state.at - 92000;
		return state;
	}))(JSON.parse)`)
	b.waitForText("#failover-figure", "1 min 32 s$")

	for _, width := range []int64{1024, 390} {
		b.do(chromedp.EmulateViewport(width, 844))
		b.waitForText("header", "To bring n1 back, press its Bring back button")
		b.waitFor(`(a => a.scrollHeight <= a.clientHeight)(document.querySelector("#advice"))`)
		b.screenshot(fmt.Sprint("remedy at ", width))
	}
}

func TestOutageBeforeBalancerStartedIsRemembered(t *testing.T) {
	t.Parallel()
	b, up := openCluster(t)
	run(t, up, "kill", "n1")
	run(t, up, "kill", "n2")
	b.waitForText(card("n3"), "Not ready") // it may have been the leader
	run(t, up, "kill", "lb")
	b.waitForText("h1", "^No connection$")
	run(t, up, "start", "lb")
	b.waitForText("#failover-figure", `^At least ([2-9]|\d\d) s$`)

	run(t, up, "start", "all")
	b.waitForText("#failover-text", `^n\d became the leader .* There was no leader for at least \d`)
	b.waitForText("#events", `is the leader in term \d+, after at least [\d.]+ s without a leader[^]*n1 is down`)
}

// Browsers allow six connections to an address, and each visible page keeps one open.
func TestSixthWindowLeavesConnectionForButtons(t *testing.T) {
	t.Parallel()
	b, _ := openCluster(t)
	follower := followerOf(b.waitForNewLeader("none"))

	b.waitFor(`!!(window.popups = [])`)
	for i := range 5 {
		b.waitFor(`!!popups.push(window.open(location.href, "", "popup,width=300,height=300"))`)
		b.waitFor(fmt.Sprintf(`/is the leader|Too many windows/.test(popups[%d].document.title)`, i))
	}
	b.waitFor(`popups[4].document.body.innerText.includes("Close one of them")`)

	b.press("Kill " + follower)
	b.waitForText(card(follower), "killed")

	b.waitFor(`!popups[0].close()`)
	b.waitFor(`popups[4].document.title.includes("is the leader")`)
}

func TestNewBalancerReportsNoMajorityIfAllNodesAreDown(t *testing.T) {
	t.Parallel()
	b, up := openCluster(t)
	for _, name := range []string{"n1", "n2", "n3", "lb"} {
		run(t, up, "kill", name)
	}
	b.waitForText("h1", "^No connection$")

	run(t, up, "start", "lb")
	b.waitForText("h1", "^No (majority|leader)$")
	b.wantNoText("h1", "No leader")
	b.waitForText("#subline", "^No nodes are running, but the cluster needs a majority")
}

func TestWholeResultOfFailoverFitsOnNarrowScreens(t *testing.T) {
	t.Parallel()
	b, _ := openCluster(t, "--faults")
	b.waitUntilEnabled("Kill n1")

	b.waitFor(`(parse => !!(JSON.parse = text => {
		const state = parse(text);
		state.failover = {from: "n1", node: "n2", end: state.at - 12000, gap: 312, max_gap: 805, settled: true,
			operations: 5000, held: 1200, replays: 16, slowest_write: 300, ...window.losses};
		return state;
	}))(JSON.parse)`)

	for name, losses := range map[string]string{"success": "{}", "losses": "{errors: 1200, abandoned: 1300, refused: 1400}"} {
		b.waitFor(`!!(window.losses = ` + losses + `)`)
		b.waitFor(fmt.Sprintf(`/No request failed/.test(document.body.innerText) === %v`, name == "success"))
		b.waitForText("#failover-text", `retried 16 times\.$`)

		for _, screen := range []struct{ width, fontSize int64 }{{320, 16}, {390, 24}, {390, 32}, {800, 16}} {
			b.do(chromedp.EmulateViewport(screen.width, 844))
			b.waitFor(fmt.Sprintf(`!!(document.documentElement.style.fontSize = "%dpx")`, screen.fontSize))
			b.screenshot(fmt.Sprintf("%s at %d with %d px text", name, screen.width, screen.fontSize))

			cut := evaluate[[]string](b, `[...document.querySelectorAll("#subline, #advice, #failover, .node, .buttons")]
				.filter(el => el.scrollHeight > el.clientHeight + 1 || el.scrollWidth > el.clientWidth + 1 ||
					el.getBoundingClientRect().right > innerWidth)
				.map(el => el.id || el.className)`)
			if len(cut) > 0 {
				t.Errorf("%s at %d px with %d px text: %q are cut off", name, screen.width, screen.fontSize, cut)
			}
		}
	}
}
