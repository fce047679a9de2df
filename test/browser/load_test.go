package browser

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/dengine/dengine/test/harness"
)

// startLoad runs the load that the page suggests, and waits until the page shows it.
func startLoad(t *testing.T, b *browser, up *harness.Launcher) {
	t.Helper()
	b.waitForText("#hint", "^To start a load, run ")
	startCommand(t, up, b.text("#hint code"))
	b.waitForText(".node.leader", `[1-9][\d,]* writes/s`)
}

func TestPageExplainsWhereRequestsGo(t *testing.T) {
	t.Parallel()
	b, up := openCluster(t)
	b.waitForText("#routing", "^Clients connect to "+regexp.QuoteMeta(apiURL(up))+`\. Writes go to the leader, and reads to all nodes\.$`)
	b.screenshot("idle")

	startLoad(t, b, up)
	leader := b.waitForNewLeader("none")
	for _, name := range []string{"n1", "n2", "n3"} {
		writes := "0"
		if name == leader {
			writes = `[1-9][\d,]*`
		}
		b.waitForText(card(name)+" .activity", `^[1-9][\d,]* reads/s, `+writes+` writes/s$`)
	}
}

// The nodes' reports are never equally old, so the page leaves it to the balancer to work out the lag.
func TestLagIsWhatBalancerReports(t *testing.T) {
	t.Parallel()
	b, _ := openCluster(t)
	follower := followerOf(b.waitForNewLeader("none"))

	b.waitFor(`(parse => !!(JSON.parse = text => {
		const state = parse(text);
		for (const node of state.nodes ?? []) {
			node.applied = node.leads ? 9000 : 1000;
			node.lag += node.leads ? 0 : window.lag ?? 2;
		}
		return state;
	}))(JSON.parse)`)
	b.waitForText(card(follower), "Log index 1,000, up to date")
	b.waitFor(`!!(window.lag = 500)`)
	b.waitForText(card(follower), `Log index 1,000, 50\d behind`)
}

func TestFailoverFigureOutlastsCharts(t *testing.T) {
	t.Parallel()
	b, up := openCluster(t)
	startLoad(t, b, up)

	run(t, up, "pause", "leader")
	b.waitForText("#failover-text", "took over .* The slowest write took .* No request failed")
	figure := b.text("#failover-figure")
	_, details, _ := strings.Cut(b.text("#failover-text"), "ago).")

	// Move the balancer's messages on by six minutes, which drops all the samples so far. The balancer's
	// side is tested in virtual time, in package livepage.
	b.waitFor(`(parse => !!(JSON.parse = text => {
		const state = parse(text);
		state.at += 360000;
		if (state.sample) state.sample.at += 360000;
		return state;
	}))(JSON.parse)`)
	b.waitForText("#failover-text", `\(6 min ago\)\.`+regexp.QuoteMeta(details)+"$")
	b.waitFor(`!document.querySelector("svg .mark")`)
	if got := b.text("#failover-figure"); got != figure {
		t.Errorf("figure after six minutes = %q, want %q", got, figure)
	}
}

func TestOutageShowsFailingRequestsAndRemedy(t *testing.T) {
	t.Parallel()
	for name, killed := range map[string]int{"two nodes": 2, "all nodes": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b, up := openCluster(t)
			startLoad(t, b, up)

			// An earlier failover must not speak for the outage.
			first := b.waitForNewLeader("none")
			run(t, up, "kill", first)
			leader := b.waitForNewLeader(first)
			b.waitForText("#failover-text", "No request failed")

			run(t, up, "kill", "follower")
			if killed == 3 {
				run(t, up, "kill", leader)
			}
			b.waitForText("#failover-text", `^Requests are failing\. So far, \d`)
			b.waitForText("#subline", fmt.Sprintf("^%d of 3 voters (is|are) running", 3-killed))
			b.wantNoText("header", "No request failed")
			b.screenshot("outage of " + name)

			b.waitFor(`!sessionStorage.clear()`)
			b.do(chromedp.Reload())
			b.waitForText("#hint", "For buttons that kill and pause nodes")
			b.waitForText("#failover-text", "^Requests are failing")

			// Following the advice ends the outage.
			for range killed - 1 {
				b.waitForText("#advice", `^To bring n\d back, run `)
				command := b.text("#advice code")
				if out, err := up.Shell(command).CombinedOutput(); err != nil {
					t.Fatalf("%s: %v\n%s", command, err, out)
				}
				b.waitFor(fmt.Sprintf(`document.querySelector("#advice code").textContent !== %q`, command))
			}
			b.waitForText("#failover-text", "There was no leader for")
			b.wantNoText("header", "No request failed|are failing")
		})
	}
}
