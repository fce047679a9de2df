package browser

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/dengine/dengine/test/harness"
)

// A browser controls a single Chromium tab.
type browser struct {
	t   *testing.T
	ctx context.Context

	mu           sync.Mutex
	exceptions   []string
	errors       []string // console output, including failed requests
	fetchedBytes int
}

// findChromium returns the browser's path, or skips the test if it is not installed.
func findChromium(t *testing.T) string {
	t.Helper()
	path, err := harness.LookPath("chromium")
	if err != nil {
		harness.Skip(t, err)
	}
	return path
}

// openBrowser opens url in a new browser. An uncaught exception in the page fails the test.
func openBrowser(t *testing.T, url string) *browser {
	t.Helper()
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(findChromium(t)), chromedp.WindowSize(1280, 900),
		chromedp.WSURLReadTimeout(harness.WaitTimeout),
		chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true))
	if os.Geteuid() == 0 {
		options = append(options, chromedp.NoSandbox) // required when running as root
	}

	ctx, cancel := chromedp.NewExecAllocator(context.Background(), options...)
	t.Cleanup(cancel)
	ctx, cancel = chromedp.NewContext(ctx)
	t.Cleanup(cancel)

	b := &browser{t: t}
	// Listen also launches the browser.
	err := chromedp.Listen(ctx, func(e any) {
		b.mu.Lock()
		defer b.mu.Unlock()
		switch e := e.(type) {
		case *runtime.EventExceptionThrown:
			b.exceptions = append(b.exceptions, e.ExceptionDetails.Exception.Description)
		case *runtime.EventConsoleAPICalled:
			b.errors = append(b.errors, fmt.Sprintf("console.%s", e.Type))
		case *log.EventEntryAdded:
			b.errors = append(b.errors, e.Entry.Text+" "+e.Entry.URL)
		case *network.EventDataReceived:
			b.fetchedBytes += int(e.DataLength)
		}
	})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		for _, e := range b.exceptions {
			t.Errorf("uncaught exception: %s", e)
		}
	})

	b.ctx, cancel = context.WithTimeout(ctx, 4*harness.WaitTimeout)
	t.Cleanup(cancel)
	b.do(chromedp.Navigate(url))
	b.waitFor(`addEventListener("click", () => window.clicked = Date.now(), true) === undefined`)
	b.waitFor(`new MutationObserver(() => window.shown ||= Date.now())
		.observe(document.querySelector("h1"), {childList: true}) === undefined`)
	return b
}

func (b *browser) do(actions ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	if err := chromedp.Do(b.ctx, actions...); err != nil {
		b.t.Fatal(err)
	}
}

// waitFor waits until a JavaScript expression evaluates to true.
func (b *browser) waitFor(expression string) {
	b.t.Helper()
	harness.Eventually(b.t, expression, func() error {
		ok, err := chromedp.Run(b.ctx, chromedp.Evaluate[bool](expression))
		if err != nil || ok {
			return err
		}
		return fmt.Errorf("the page shows:\n%s", b.text("body"))
	})
}

// waitForNewLeader waits until the page shows a leader other than previous, and returns its name.
func (b *browser) waitForNewLeader(previous string) string {
	b.t.Helper()
	b.waitFor(`/^n\d is the leader$/.test(document.querySelector("h1").textContent) &&
		!document.querySelector("h1").textContent.startsWith("` + previous + `")`)
	return strings.TrimSuffix(b.text("h1"), " is the leader")
}

func (b *browser) text(selector string) string {
	b.t.Helper()
	text, err := chromedp.Run(b.ctx, chromedp.Text(selector))
	if err != nil {
		b.t.Fatal(err)
	}
	return text
}

// openTab opens the current page in a new foreground tab, which scripts can reach as window.tab.
func (b *browser) openTab() {
	b.t.Helper()
	b.waitFor(`!!(window.tab = window.open(location.href))`)
}

// bringToFront switches back to b's own tab.
func (b *browser) bringToFront() {
	b.t.Helper()
	b.do(chromedp.Func(func(ctx context.Context, t *chromedp.Target) error {
		_, err := cdp.Call(ctx, t, page.BringToFront, cdp.Empty{})
		return err
	}))
}

// setDarkMode returns an action that sets the browser's preferred colour scheme.
func setDarkMode(dark bool) chromedp.Action[chromedp.Void] {
	scheme := "light"
	if dark {
		scheme = "dark"
	}
	return chromedp.Func(func(ctx context.Context, t *chromedp.Target) error {
		_, err := cdp.Call(ctx, t, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
			Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}},
		})
		return err
	})
}

// screenshot saves a screenshot in the directory named by PAGE_SHOTS, if that variable is set.
func (b *browser) screenshot(name string) {
	b.t.Helper()
	dir := os.Getenv("PAGE_SHOTS")
	if dir == "" {
		return
	}

	png, err := chromedp.Run(b.ctx, chromedp.FullScreenshot(100))
	if err != nil {
		b.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, name+".png"), png, 0o644); err != nil {
		b.t.Fatal(err)
	}
}

// button returns the selector for a button such as "Kill n1".
func button(label string) string { return `[aria-label="` + label + `"]` }

func (b *browser) waitUntilEnabled(label string) {
	b.t.Helper()
	b.waitFor(`document.querySelector('` + button(label) + `').ariaDisabled === "false"`)
}

// press presses a button with the keyboard, once it is enabled.
func (b *browser) press(label string) {
	b.t.Helper()
	b.waitUntilEnabled(label)
	b.do(chromedp.Focus(button(label)), chromedp.KeyEvent(kb.Enter))
}

// pressInNewTab presses a button in the tab that openTab opened, once it is enabled.
func (b *browser) pressInNewTab(label string) {
	b.t.Helper()
	b.waitFor(`(b => b?.ariaDisabled === "false" && !b.click())(window.tab.document.querySelector('` + button(label) + `'))`)
}

// card returns the selector for a node's card.
func card(name string) string { return `.node:has(` + button("Kill "+name) + `)` }

// waitForText waits until an element's visible text matches a regular expression.
func (b *browser) waitForText(selector, pattern string) {
	b.t.Helper()
	b.waitFor(fmt.Sprintf(`new RegExp(%q).test(document.querySelector(%q)?.innerText ?? "")`, pattern, selector))
}

// wantNoText checks that an element's visible text does not match a regular expression.
func (b *browser) wantNoText(selector, pattern string) {
	b.t.Helper()
	text := evaluate[string](b, fmt.Sprintf(`document.querySelector(%q).innerText`, selector))
	if found := regexp.MustCompile(pattern).FindString(text); found != "" {
		b.t.Errorf("the page unexpectedly shows %q:\n%s", found, text)
	}
}

// evaluate returns the value of a JavaScript expression.
func evaluate[T any](b *browser, expression string) T {
	b.t.Helper()
	value, err := chromedp.Run(b.ctx, chromedp.Evaluate[T](expression))
	if err != nil {
		b.t.Fatal(err)
	}
	return value
}

// record evaluates a JavaScript expression now and whenever the page changes. The function that it returns
// lists the values so far, without consecutive repeats.
func (b *browser) record(expression string) func() []string {
	b.t.Helper()
	b.waitFor(`(() => {
		const values = window.recorded = [];
		const note = () => (value => value === values.at(-1) || values.push(value))(` + expression + `);
		new MutationObserver(note).observe(document.body, {childList: true, attributes: true, subtree: true});
		return !!note();
	})()`)
	return func() []string { return evaluate[[]string](b, `window.recorded`) }
}
