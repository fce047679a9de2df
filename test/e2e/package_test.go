package e2e

import (
	"debug/buildinfo"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
	"go.yaml.in/yaml/v3"
)

// The OS packages must include the licence of every linked library.
func TestOSPackageIncludesLicencesOfAllDependencies(t *testing.T) {
	t.Parallel()
	programs, root := harness.Programs(t), t.TempDir()
	if out, err := exec.Command("../../deploy/package/layout.sh", root, programs).CombinedOutput(); err != nil {
		t.Fatalf("layout.sh: %v\n%s", err, out)
	}
	text, err := os.ReadFile(filepath.Join(root, "usr/share/doc/dengine/copyright"))
	if err != nil {
		t.Fatal(err)
	}

	for _, program := range []string{"dengine-node", "dengine-lb", "dengine-up"} {
		info, err := buildinfo.ReadFile(filepath.Join(programs, program))
		if err != nil {
			t.Fatalf("read %s's build info: %v", program, err)
		}
		if len(info.Deps) == 0 {
			t.Fatalf("%s's build info lists no dependencies", program)
		}
		for _, library := range info.Deps {
			if !strings.Contains(string(text), "==== "+library.Path+"@"+library.Version+": ") {
				t.Errorf("%s depends on %s, whose licence is missing from the OS package", program, library.Path)
			}
		}
	}
}

// Every environment variable in compose.yaml must be recognised by the container's program.
func TestDockerComposeFileUsesOnlyKnownSettings(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../deploy/container/compose.yaml")
	if err != nil {
		t.Fatal(err)
	}

	var file struct {
		Services map[string]struct {
			Command     []string
			Environment map[string]string
		}
	}
	if err := yaml.Unmarshal(text, &file); err != nil {
		t.Fatal(err)
	}
	if len(file.Services) != 4 {
		t.Fatalf("compose file: got %d services, want 4", len(file.Services))
	}

	for name, s := range file.Services {
		program := s.Command[0]
		cmd := exec.Command(filepath.Join(harness.Programs(t), program), "--check")
		cmd.Env = append(harness.CleanEnv(t.TempDir()), "DENGINE_DATA_DIR=/data") // normally set by the image
		for key, value := range s.Environment {
			cmd.Env = append(cmd.Env, key+"="+value)
		}

		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Errorf("%s: %v\n%s", name, err, out)
		}
		want := len(s.Environment)
		if program == "dengine-node" {
			want++ // DENGINE_DATA_DIR
		}
		if got := strings.Count(string(out), "# environment"); got != want {
			t.Errorf("%s read %d settings from the environment, want %d:\n%s", name, got, want, out)
		}
	}
}

// Every setting in the Kubernetes manifest, including the commented-out TLS and token settings,
// must be recognised by one of the programs. test/kubernetes covers the rest of the manifest.
func TestKubernetesManifestUsesOnlyKnownSettings(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../deploy/kubernetes/dengine.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var configMap struct{ Data map[string]string } // first object in the file
	if err := yaml.Unmarshal([]byte(strings.ReplaceAll(string(text), "  # DENGINE_", "  DENGINE_")), &configMap); err != nil {
		t.Fatal(err)
	}

	env := append(harness.CleanEnv(t.TempDir()), "DENGINE_ID=dengine-0") // normally taken from the pod's hostname
	for name, value := range configMap.Data {
		env = append(env, name+"="+value)
	}

	var output string
	for _, program := range []string{"dengine-node", "dengine-lb"} {
		cmd := exec.Command(filepath.Join(harness.Programs(t), program), "--check")
		cmd.Env = env
		out, _ := cmd.CombinedOutput() // prints the settings, then fails because the Secrets are missing
		output += string(out)
	}

	if got, want := strings.Count(output, "# environment"), len(configMap.Data)+1; got != want {
		t.Errorf("the programs read %d settings from the environment, want %d:\n%s", got, want, output)
	}
}
