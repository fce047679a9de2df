package proxy

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/valyala/fasthttp"
)

// cookieBase is the base of the numbers in cookies.
const cookieBase = 36

// cookieHashes returns the hashes of the backends that the client's cookies name.
func (x *exchange) cookieHashes() (hashes []uint64) {
	for _, f := range x.client.Head.Fields {
		if !f.Is("cookie") {
			continue
		}
		for cookie := range strings.SplitSeq(string(f.Value), ";") {
			if value, ok := strings.CutPrefix(strings.TrimSpace(cookie), x.settings.Cookie+"="); ok {
				hash, _ := strconv.ParseUint(value, cookieBase, 64) // after an error, no backend has the hash
				hashes = append(hashes, hash)
			}
		}
	}
	return hashes
}

// isSticky reports whether the client's next requests would go to the backend of the last attempt
// again.
func (x *exchange) isSticky() bool {
	hasCookie := x.settings.Cookie != "" && slices.Contains(x.cookieHashes(), x.attempt.backend.Hash(""))
	return x.isAppRequest && (x.settings.ByAddress || hasCookie)
}

var (
	// wideCookie matches a cookie that browsers also send to other hosts, or from pages of other
	// sites.
	wideCookie = regexp.MustCompile(`(?i);\s*(domain=|samesite=none|partitioned)`)
	// cookieScope matches the attributes that say where browsers send a cookie, except its path.
	cookieScope = regexp.MustCompile(`(?i);\s*(domain=|samesite=none|partitioned|secure)[^;]*`)
)

// setCookie adds the cookie that leads the client's next requests to the same backend, unless the
// client has it. It must go wherever the application's cookies go, so each wide one gets a copy of
// it with the same scope.
func (x *exchange) setCookie(response *fasthttp.ResponseHeader) {
	if x.settings.Cookie == "" || !x.isAppRequest || x.needsLeader(x.view()) {
		return
	}
	hash := strconv.FormatUint(x.attempt.backend.Hash(""), cookieBase)
	cookie := x.settings.Cookie + "=" + hash + "; Path=/; HttpOnly"
	var scopes []string
	if !x.isSticky() {
		scopes = append(scopes, x.defaultScope())
	}
	for _, appCookie := range response.Cookies() {
		if wideCookie.Match(appCookie) {
			scopes = append(scopes, strings.Join(cookieScope.FindAllString(string(appCookie), -1), ""))
		}
	}
	for _, scope := range slices.Compact(scopes) {
		response.Add(fasthttp.HeaderSetCookie, cookie+scope)
	}
}

// defaultScope returns the widest scope that a browser accepts for this host. The client needs no
// trust, because a false X-Forwarded-Proto changes only its own cookie.
func (x *exchange) defaultScope() string {
	if x.client.Conn().Scheme() == "https" || string(x.client.Head.Get(fasthttp.HeaderXForwardedProto)) == "https" {
		return "; Secure; SameSite=None"
	}
	return "; SameSite=Lax"
}
