package e2e

import (
	"debug/buildinfo"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
	"go.yaml.in/yaml/v4"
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

func TestOSPackageIncludesOpenAPIDescription(t *testing.T) {
	t.Parallel()
	const path = "docs/reference/openapi.yaml"
	dir := t.TempDir()
	if out, err := exec.Command("../../deploy/package/documents.sh", dir).CombinedOutput(); err != nil {
		t.Fatalf("documents.sh: %v\n%s", err, out)
	}

	text, err := os.ReadFile(filepath.Join(dir, path))
	if err != nil {
		t.Fatal(err)
	}
	if string(text) != readRepoFile(t, path) {
		t.Errorf("the package's copy of %s differs from the repository's", path)
	}
}

func TestOSPackageUpgradeLeavesRunningServicesAlone(t *testing.T) {
	t.Parallel()
	type entry struct {
		Dst      string
		FileInfo struct{ Owner string } `yaml:"file_info"`
	}
	var spec struct{ Contents []entry }
	if err := yaml.Unmarshal([]byte(readRepoFile(t, "deploy/package/nfpm.yaml")), &spec); err != nil {
		t.Fatal(err)
	}
	entries := make(map[string]entry)
	for _, e := range spec.Contents {
		entries[e.Dst] = e
	}

	if got := entries["/etc/dengine/certs"].FileInfo.Owner; got != "dengine" {
		t.Errorf("owner of /etc/dengine/certs = %q, want dengine, because rpm resets it at every upgrade", got)
	}
	if _, ok := entries["/etc/needrestart/conf.d/dengine.conf"]; !ok {
		t.Error("the package has no override for needrestart, which would restart all nodes at once")
	}
}

// A service can wait indefinitely for the rest of the cluster, so the boot must not wait for it. It
// must still stop before the network and the disks do.
func TestUnitsDoNotHoldUpBoot(t *testing.T) {
	t.Parallel()
	for _, unit := range []string{"dengine-node.service", "dengine-lb.service"} {
		lines := strings.Split(readRepoFile(t, "deploy/package/"+unit), "\n")
		for _, want := range []string{
			"DefaultDependencies=no",
			"After=network-online.target",
			"After=sysinit.target basic.target",
			"Conflicts=shutdown.target",
			"Before=shutdown.target",
		} {
			if !slices.Contains(lines, want) {
				t.Errorf("%s lacks %s", unit, want)
			}
		}
	}
}

type composeFile struct {
	Name     string
	Services map[string]struct {
		Command     []string
		Environment map[string]string
		Ports       []string
		Restart     string
	}
}

func readComposeFile(t *testing.T) composeFile {
	t.Helper()
	var file composeFile
	if err := yaml.Unmarshal([]byte(readRepoFile(t, "deploy/container/compose.yaml")), &file); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestDockerComposeFileIsSafeOnASharedHost(t *testing.T) {
	t.Parallel()
	file := readComposeFile(t)

	if file.Name != "" {
		t.Errorf("project name = %q, want none, or all copies of the file share their volumes", file.Name)
	}
	if file.Services["lb"].Environment["DENGINE_LB_ALLOWED_HOSTS"] == "" {
		t.Error("the balancer accepts any Host, which allows DNS rebinding")
	}
	for name, s := range file.Services {
		if s.Restart != "unless-stopped" {
			t.Errorf("%s: restart = %q, want unless-stopped, or it stays down after Docker restarts", name, s.Restart)
		}
		for _, port := range s.Ports {
			if !strings.HasPrefix(port, "127.0.0.1:") {
				t.Errorf("%s publishes %s to other hosts", name, port)
			}
		}
	}
}

// Every environment variable in compose.yaml must be recognised by the container's program.
func TestDockerComposeFileUsesOnlyKnownSettings(t *testing.T) {
	t.Parallel()
	file := readComposeFile(t)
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

func TestKubernetesManifestAdmitsOnlyItsNamespace(t *testing.T) {
	t.Parallel()
	_, text, _ := strings.Cut(readRepoFile(t, "deploy/kubernetes/dengine.yaml"), "kind: NetworkPolicy\n")
	var policy struct {
		Spec struct {
			Ingress []struct{ From []map[string]any }
		}
	}
	if err := yaml.Unmarshal([]byte(text), &policy); err != nil {
		t.Fatal(err)
	}
	if len(policy.Spec.Ingress) == 0 {
		t.Fatal("found no ingress rules")
	}

	for i, rule := range policy.Spec.Ingress {
		if len(rule.From) == 0 {
			t.Errorf("rule %d admits every source", i)
		}
		for _, source := range rule.From {
			delete(source, "podSelector")
			if len(source) > 0 {
				t.Errorf("rule %d admits %v, want only pods in the namespace", i, source)
			}
		}
	}
}
