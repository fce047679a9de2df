package proxy

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/dengine/dengine/lb/internal/policy"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/valyala/fasthttp"
)

// cookieBase is the base of the numbers in cookies.
const cookieBase = 36

// reader returns the backend for a request that any backend may execute, or nil. Sticky requests go to the backend that has received
// the client's earlier ones, as long as it is up.
func (x *exchange) reader(v *routing.View, turn uint64) *routing.Backend {
	var be *routing.Backend
	switch {
	case x.api != policy.APINone:
	case x.settings.Cookie != "":
		be = v.Labelled(x.labels(), x.mem.tried)
	case x.settings.ByAddress:
		be = v.Nearest(x.from.String(), x.mem.tried)
	}
	if be != nil {
		return be
	}
	return v.Reader(x.api, turn, x.mem.tried)
}

// labels returns the labels of the backends in the client's cookies.
func (x *exchange) labels() (labels []uint64) {
	for _, f := range x.client.Head.Fields {
		if !f.Is("cookie") {
			continue
		}
		for cookie := range strings.SplitSeq(string(f.Value), ";") {
			if value, ok := strings.CutPrefix(strings.TrimSpace(cookie), x.settings.Cookie+"="); ok {
				label, _ := strconv.ParseUint(value, cookieBase, 64) // after an error, no backend has the label
				labels = append(labels, label)
			}
		}
	}
	return labels
}

// isSticky reports whether the client's next requests would go to the backend of the last attempt again.
func (x *exchange) isSticky() bool {
	hasCookie := x.settings.Cookie != "" && slices.Contains(x.labels(), x.last.backend.Hash(""))
	return x.api == policy.APINone && (x.settings.ByAddress || hasCookie)
}

var (
	// wideCookie matches a cookie that browsers also send to other hosts, or from pages of other sites.
	wideCookie = regexp.MustCompile(`(?i);\s*(domain=|samesite=none|partitioned)`)
	// cookieScope matches the attributes that say where browsers send a cookie, except its path.
	cookieScope = regexp.MustCompile(`(?i);\s*(domain=|samesite=none|partitioned|secure)[^;]*`)
)

// setCookie adds the cookie that leads the client's next requests to the same backend, unless the
// client has it. It must go wherever the application's cookies go, so each wide one gets a copy of
// it with the same scope.
func (x *exchange) setCookie(response *fasthttp.ResponseHeader) {
	if x.settings.Cookie == "" || x.api != policy.APINone || x.leaderOnly() {
		return
	}
	cookie := x.settings.Cookie + "=" + strconv.FormatUint(x.last.backend.Hash(""), cookieBase) + "; Path=/; HttpOnly"
	var scopes []string
	if !x.isSticky() {
		scopes = append(scopes, x.defaultScope())
	}
	for _, theirs := range response.Cookies() {
		if wideCookie.Match(theirs) {
			scopes = append(scopes, strings.Join(cookieScope.FindAllString(string(theirs), -1), ""))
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
