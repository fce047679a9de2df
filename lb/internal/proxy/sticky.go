package proxy

import (
	"strconv"
	"strings"

	"github.com/dengine/dengine/lb/internal/policy"
	"github.com/dengine/dengine/lb/internal/routing"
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
		be = v.Labelled(x.label(), x.mem.tried)
	case x.settings.ByAddress:
		be = v.Nearest(x.from.String(), x.mem.tried)
	}
	if be != nil {
		return be
	}
	return v.Reader(x.api, turn, x.mem.tried)
}

// label returns the label of the backend in the client's cookie; 0: there is none.
func (x *exchange) label() uint64 {
	for _, f := range x.client.Head.Fields {
		if !f.Is("cookie") {
			continue
		}
		for cookie := range strings.SplitSeq(string(f.Value), ";") {
			if value, ok := strings.CutPrefix(strings.TrimSpace(cookie), x.settings.Cookie+"="); ok {
				label, _ := strconv.ParseUint(value, cookieBase, 64) // after an error, no backend has the label
				return label
			}
		}
	}
	return 0
}

// isSticky reports whether the client's next requests would go to the backend of the last attempt again.
func (x *exchange) isSticky() bool {
	hasCookie := x.settings.Cookie != "" && x.label() == x.last.backend.Hash("")
	return x.api == policy.APINone && (x.settings.ByAddress || hasCookie)
}

// newCookie returns the cookie that leads the client's next requests to the same backend; "" if the client needs none, or has it.
func (x *exchange) newCookie() string {
	if x.settings.Cookie == "" || x.api != policy.APINone || x.leaderOnly() || x.isSticky() {
		return ""
	}
	return x.settings.Cookie + "=" + strconv.FormatUint(x.last.backend.Hash(""), cookieBase) + "; Path=/; HttpOnly; SameSite=Lax"
}
