package browser

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/dengine/dengine/test/harness"
)

func TestOtherFragmentDoesNotReplaceToken(t *testing.T) {
	t.Parallel()
	b, _ := openCluster(t)
	b.waitUntilEnabled("Kill n1")

	b.waitFor(`!!(location.hash = "events")`)
	b.do(chromedp.Reload())
	b.press("Kill n1")
	b.waitForText(card("n1"), "killed|failed")
	b.wantNoText(card("n1"), "failed")
}

func TestButtonsNeedLinkOfNewCluster(t *testing.T) {
	t.Parallel()
	b, old := openCluster(t)
	b.waitUntilEnabled("Kill n1")

	old.Down()
	b.waitForText("h1", "^No connection$")
	up := harness.NewLauncher(t, harness.Programs(t))
	up.Offset = old.Offset
	up.Start()
	up.WaitReady()

	b.waitForText("#hint", "^To start a load")
	if !evaluate[bool](b, allButtonsDisabled) {
		t.Fatal("the buttons are enabled, although the token is that of an earlier cluster")
	}
	b.waitForText("#hint", "earlier run of dengine-up.* open the link from")
	b.wantNoText("header", "Kill the leader")

	// Only the fragment differs, so the browser does not reload the page.
	link := strings.Fields(up.Row("live page"))[0]
	b.waitFor(fmt.Sprintf(`!!(location.href = %q)`, link))
	b.press("Kill n1")
	b.waitForText(card("n1"), "killed")
	b.waitFor(`location.hash === ""`)
}
