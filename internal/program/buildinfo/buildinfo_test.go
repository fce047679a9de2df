package buildinfo

import (
	"os"
	"regexp"
	"runtime/debug"
	"testing"
)

// The latest entry in CHANGELOG.md must match the VERSION file.
func TestVersionIsInTheChangelog(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../../CHANGELOG.md")
	if err != nil {
		t.Fatal(err)
	}

	newest := regexp.MustCompile(`(?m)^## (\S+)`).FindSubmatch(text)
	if newest == nil {
		t.Fatal("CHANGELOG.md has no version heading")
	}
	if got := string(newest[1]); got != Version() {
		t.Errorf("latest version in CHANGELOG.md = %q, want %q to match VERSION", got, Version())
	}
}

func TestAppVersionIsModuleVersionOrCommitHash(t *testing.T) {
	t.Parallel()
	commit := []debug.BuildSetting{{Key: "vcs.revision", Value: "0123456789abcdef"}}
	for want, info := range map[string]*debug.BuildInfo{
		"v1.2.3":       {Path: "example.com/shop", Main: debug.Module{Version: "v1.2.3"}, Settings: commit},
		"0123456789ab": {Path: "example.com/shop", Main: debug.Module{Version: "(devel)"}, Settings: commit},
		"unknown":      nil,
		"":             {Path: "github.com/dengine/dengine/cmd/dengine-node", Settings: commit},
	} {
		if got := appVersion(info); got != want {
			t.Errorf("application version = %q, want %q", got, want)
		}
	}
}
