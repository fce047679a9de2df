package browser

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

const allButtonsDisabled = `[...document.querySelectorAll("button")].every(b => b.ariaDisabled === "true")`

// A hung balancer keeps its connections open, so the page can only notice the silence.
func TestHungBalancerIsShownAsNoConnection(t *testing.T) {
	t.Parallel()
	b, up := openCluster(t)

	run(t, up, "pause", "lb")
	paused := time.Now()
	run(t, up, "kill", "n1")
	run(t, up, "kill", "n2")

	b.waitForText("h1", "^No connection$")
	t.Logf("the page noticed after %v", time.Since(paused))
	b.waitFor(`document.title.startsWith("No connection")`)
	b.waitFor(allButtonsDisabled)
	b.wantNoText("body", `serving|Leader|Follower|up to date|\bnow\b`)
	b.do(chromedp.Focus(button("Kill n3")), chromedp.KeyEvent(kb.Enter))
	b.screenshot("hung")

	// On resuming, the balancer must not repeat what it knew before.
	b.waitFor(`!new MutationObserver(() => window.lied ||= document.body.innerText.includes("All 3"))
		.observe(document.body, {childList: true, subtree: true})`)
	run(t, up, "resume", "lb")
	b.waitForText("#subline", "needs a majority")
	b.waitForText("#events", "The balancer did not run for")
	b.waitForText(card("n3"), "Not ready")
	if evaluate[bool](b, `!!window.lied`) {
		t.Error("the page said that all nodes were serving while two were dead")
	}
}

// A button is still enabled for a moment after the balancer hangs.
func TestPressDoesNotTakeEffectWhenHungBalancerResumes(t *testing.T) {
	t.Parallel()
	b, up := openCluster(t)

	// Hold the request back until the balancer has hung, and let the test see the response.
	b.waitFor(`(fetch => !!(window.fetch = (url, options) => new Promise((resolve, reject) => {
		options.signal.onabort = reject;
		window.release = () => fetch(url, {...options, signal: null}).then(r => window.pressStatus = r.status);
	})))(window.fetch)`)
	b.press("Kill n1")
	b.waitForText(card("n1"), "Killing…")
	run(t, up, "pause", "lb")
	b.waitFor(`!!window.release()`)

	b.waitForText("h1", "^No connection$")
	b.waitForText(card("n1"), "got no response from the balancer")

	run(t, up, "resume", "lb")
	b.waitFor(`!!window.pressStatus`)
	if status := evaluate[int](b, `window.pressStatus`); status != 409 {
		t.Errorf("status of the late press = %d, want 409", status)
	}
	if status, _, _ := up.Run("status"); strings.Contains(status, "killed") {
		t.Errorf("the late press took effect:\n%s", status)
	}
	b.waitForText("#subline", "^All 3 nodes are serving")
	b.wantNoText("#nodes", "no response|Killing")
}

func TestRestartedBalancerSaysWhereItsHistoryStarts(t *testing.T) {
	t.Parallel()
	b, up := openCluster(t)
	leader := b.waitForNewLeader("none")

	run(t, up, "stop", "lb")
	b.waitForText("h1", "^No connection$")
	b.waitFor(allButtonsDisabled)
	b.do(chromedp.Focus(button("Kill "+followerOf(leader))), chromedp.KeyEvent(kb.Enter))

	run(t, up, "kill", "leader")
	before := time.Now().Truncate(time.Second)
	run(t, up, "start", "lb")
	after := time.Now()

	var times []string
	for at := before; !at.After(after); at = at.Add(time.Second) {
		times = append(times, at.Format(time.TimeOnly))
	}
	b.waitForNewLeader(leader)
	b.waitForText("#failover-text", "^This history starts when the balancer started, at ("+strings.Join(times, "|")+")")
	b.waitForText("#events li:last-child", "The balancer started")
	b.waitForText("#subline", "^2 of 3 nodes are serving")
	b.wantNoText("body", "has not changed|not responding|no response|since")
	b.screenshot("restarted")
}

func TestHungLauncherDisablesButtons(t *testing.T) {
	t.Parallel()
	b, up := openCluster(t)
	b.waitUntilEnabled("Kill n1")

	up.Signal(syscall.SIGSTOP)
	b.waitForText("#hint", "dengine-up is not responding")
	b.waitFor(allButtonsDisabled)

	up.Signal(syscall.SIGCONT)
	b.waitUntilEnabled("Kill n1")
	b.wantNoText("body", "not responding")
}

// The page does not notice a pause of less than three seconds, but the balancer does.
func TestFailoverDuringShortPauseOfBalancerIsNotMeasured(t *testing.T) {
	t.Parallel()
	b, up := openCluster(t)
	leader := b.waitForNewLeader("none")

	run(t, up, "pause", "lb")
	pause := time.After(1400 * time.Millisecond)
	run(t, up, "kill", leader)
	<-pause
	run(t, up, "resume", "lb")

	b.waitForText("#failover-text", "took over from "+leader)
	if got := b.text("#failover-figure"); got != "Not measured" {
		t.Fatalf("figure = %q, want Not measured", got)
	}
	b.waitForText("#events", "The balancer did not run for")
	b.wantNoText("#events", "without a leader")
}
