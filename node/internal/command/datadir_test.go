package command

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"testing/fstest"
)

func TestImageCannotDivertDataFromConfiguredDirectory(t *testing.T) {
	containerfile, err := os.ReadFile("../../../deploy/container/Containerfile")
	if err != nil {
		t.Fatal(err)
	}
	checkOutput(t, "Containerfile", string(containerfile), "DENGINE_DATA_DIR=/data "+imageDataDirEnv+"=/data\n")

	t.Chdir(t.TempDir())
	err = os.CopyFS(".", fstest.MapFS{"used/node.json": {}, "also-used/node.json": {}, "volume/.keep": {}, "layer/.keep": {}})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("volume", "link"); err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct {
		name, inFile, inImage, inEnv, args string
		want                               string // the directory in use, or "" if the command must refuse
	}{
		{"new node", "volume", "layer", "layer", "--check", ""},
		{"restore", "volume", "layer", "layer", "restore /missing", ""},
		{"recover", "used", "layer", "layer", "recover", ""},
		{"data in the file's directory", "used", "layer", "layer", "--check", ""},
		{"data in both", "used", "also-used", "also-used", "--check", ""},
		{"data only in the image's directory", "volume", "used", "used", "--check", "used"},
		{"no directory in the file", "", "layer", "layer", "--check", "layer"},
		{"empty variable", "volume", "layer", "", "--check", "volume"},
		{"another spelling", "./missing/", "missing", "missing", "--check", "missing"},
		{"symbolic link", "link", "volume", "volume", "--check", "volume"},
		{"variable set by the user", "volume", "layer", "other", "--check", "other"},
		{"outside the image, as under dengine-up", "volume", "", "other", "--check", "other"},
		{"flag", "volume", "layer", "layer", "--check --data-dir other", "other"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Setenv(imageDataDirEnv, tt.inImage)
			t.Setenv("DENGINE_DATA_DIR", tt.inEnv)
			text := "id = 'n1'\ninitial_cluster = 'id=n1,raft=127.0.0.1:9081'\n"
			if tt.inFile != "" {
				text += fmt.Sprintf("data_dir = %q\n", tt.inFile)
			}
			args := append([]string{"dengine-node", "--config", writeConfig(t, text)}, strings.Fields(tt.args)...)

			var out bytes.Buffer
			err := run(t.Context(), args, &out, io.Discard, nil)
			if tt.want == "" {
				checkError(t, tt.args, err, "data_dir is "+tt.inFile+" in the config file, but the container image")
				return
			}
			checkError(t, tt.args, err, "")
			checkOutput(t, tt.args, out.String(), fmt.Sprintf("data_dir = %q", tt.want))
		})
	}
}
