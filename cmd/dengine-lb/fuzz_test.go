package main

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/dengine/dengine/internal/program/settings"
	"github.com/dengine/dengine/test/fuzzing"
)

// FuzzConfig checks that a config file either round-trips through --check or is rejected with an
// error that identifies the invalid setting.
func FuzzConfig(f *testing.F) {
	f.Add("listen = \"127.0.0.1:0\"\nbackend = [\"id=n1,http=a:1,health=a:2\", {http = \"b:1\"}]\nexpect_status = \"200-299, 304\"\n")
	f.Add("read_path = [\"POST /search\"]\nread_method = []\nwrite_policy = \"any\"\nhold_timeout = \"0s\"\nbuffer_body = \"8MiB\"\n")
	f.Add("health-host = \"/\"\nprimary_path = \"\"\nreplica_path = \"x\"\nmax_body = 0\nlog_level = \"warn\"\ncheck = true\n")

	file := filepath.Join(f.TempDir(), "lb.toml")
	f.Fuzz(func(t *testing.T, text string) {
		p := fuzzing.Program{Prefix: "DENGINE_LB", File: file, NewSettings: func() ([]settings.Setting, func() string) {
			o := newOptions()
			return o.list(), func() string { return fmt.Sprintf("%+v %v", *o, o.cfg.Validate()) }
		}}
		p.CheckFile(t, text, nil)
	})
}
