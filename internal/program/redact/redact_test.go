package redact_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/program/redact"
	"github.com/dengine/dengine/internal/security/access"
)

func TestOnlyCredentialsAreRemoved(t *testing.T) {
	_, secret, err := access.New("ops", "admin")
	if err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct{ text, want string }{
		{"open " + secret + ": no such file", "open dng_…: no such file"},
		{`{"url":"/kv?token=` + secret[:40] + `"}`, `{"url":"/kv?token=dng_…"}`},
		{`"https://me:p@ss@db:1/x"`, `"https://…@db:1/x"`},
		{"http://a:1,http://me:pass@b:1", "http://a:1,http://…@b:1"},
		{"/srv/dng_photos", "/srv/dng_photos"},
		{"http://db/kv/me@example.com", "http://db/kv/me@example.com"},
	} {
		var got strings.Builder
		fmt.Fprint(redact.Writer(&got), tt.text)
		if got.String() != tt.want {
			t.Errorf("redacted %q = %q, want %q", tt.text, &got, tt.want)
		}
	}
}
