package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/test/harness"
)

const (
	manifestFile = "deploy/kubernetes/dengine.yaml"
	// waitTimeout applies to every wait. It is generous because a pod's new address can take 30
	// seconds just to appear in DNS.
	waitTimeout = 5 * time.Minute
)

// A cluster is an installation of the manifest in a dedicated namespace.
type cluster struct {
	p         *harness.Program
	options   options
	namespace string
	token     string // client token; empty unless TLS and tokens are enabled
}

// install applies the manifest in a new namespace and waits for all pods to become ready. The
// namespace enforces the "restricted" Pod Security level.
func install(p *harness.Program, o options, secure bool) *cluster {
	text, err := os.ReadFile(manifestFile)
	if err != nil {
		p.Fatal(err)
	}

	c := &cluster{p: p, options: o, namespace: "dengine-test-" + strings.ToLower(rand.Text()[:10])}
	p.Cleanup(c.uninstall)
	c.create(`{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": %q,
		"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}`, c.namespace)
	if secure {
		c.createSecrets()
	}

	c.kubectlWithInput(customizeManifest(string(text), o.image, secure), "apply", "--filename", "-")
	c.waitFor("the pod dengine-0", func() error {
		_, err := c.nodeCommand("", "members")
		return err
	})
	c.kubectl("wait", "pods", "--selector", "component=node", "--for", "jsonpath={.status.phase}=Running", "--timeout", waitTimeout.String())
	c.must(c.nodeCommand("", "init"))
	c.waitUntilReady()
	return c
}

// customizeManifest edits the manifest the way a user would, following the instructions in its
// comments.
func customizeManifest(manifest, image string, secure bool) string {
	if secure {
		manifest = strings.ReplaceAll(manifest, "  # DENGINE_", "  DENGINE_")
	} else {
		// The load needs /kv, which applications built on node.Main disable unless tokens are
		// configured.
		manifest = strings.Replace(manifest, "\ndata:\n", "\ndata:\n  DENGINE_KV_API: 'true'\n", 1)
	}
	return regexp.MustCompile(`(?m) image: .*$`).ReplaceAllLiteralString(manifest, " image: "+image)
}

// uninstall deletes the namespace, first saving the logs if the scenario failed.
func (c *cluster) uninstall() {
	if c.p.Failed() && !c.p.Halted() {
		logs, _ := c.tryKubectl("", "logs", "--selector", "app", "--prefix", "--tail", "500", "--ignore-errors")
		state, _ := c.tryKubectl("", "get", "pods,pvc,events", "--output", "wide")
		c.p.SaveLog("pods", state+logs)
	}
	if _, err := c.tryKubectl("", "delete", "namespace", c.namespace, "--ignore-not-found"); err != nil {
		fmt.Fprintf(os.Stderr, "delete the namespace %s by hand: %v\n", c.namespace, err)
	}
}

// createSecrets generates certificates and a token, and stores them in the Secrets that the
// manifest mounts.
func (c *cluster) createSecrets() {
	dir := c.p.TempDir()
	node := filepath.Join(harness.Programs(c.p), "dengine-node")
	c.shell(`"$NODE" certs --out "$DIR" 'nodes=*.node.dengine' lb:lb=dengine && mkdir "$DIR/tokens" &&
		"$NODE" token test read: write: >"$DIR/tokens/tokens" 2>"$DIR/secret"`, "NODE="+node, "DIR="+dir)
	c.token = regexp.MustCompile(`dng_\S+`).FindString(c.shell(`cat "$DIR/secret"`, "DIR="+dir))

	secretDirs := map[string]string{"dengine-node-certs": "nodes", "dengine-lb-certs": "lb", "dengine-tokens": "tokens"}
	for name, folder := range secretDirs {
		files := make(map[string][]byte)
		paths, _ := filepath.Glob(filepath.Join(dir, folder, "*")) // the pattern is valid
		for _, path := range paths {
			content, err := os.ReadFile(path)
			if err != nil {
				c.p.Fatal(err)
			}
			files[filepath.Base(path)] = content
		}
		data, _ := json.Marshal(files) // cannot fail for this type
		c.create(`{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": %q}, "data": %s}`, name, data)
	}
}

// runScript runs a shell script and returns its standard output. The script gets its own process
// group so that Ctrl-C does not interrupt cleanup.
func runScript(stdin string, env []string, script string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*waitTimeout)
	defer cancel()

	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "sh", append([]string{"-c", script, "sh"}, args...)...)
	cmd.Env = append(os.Environ(), env...)
	cmd.Stdin = strings.NewReader(stdin)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }

	if err := cmd.Run(); err != nil {
		return stdout.String(), fmt.Errorf("%s %q: %w: %s", script, args, err, &stderr)
	}
	return stdout.String(), nil
}

// must returns out, or aborts the scenario if err is non-nil or the run was interrupted.
func (c *cluster) must(out string, err error) string {
	if err != nil || c.p.Halted() {
		c.p.Fatalf("%v%.2000s", err, out)
	}
	return out
}

// shell runs a script on the local machine. Each entry in env has the form NAME=value.
func (c *cluster) shell(script string, env ...string) string {
	return c.must(runScript("", env, script))
}

// tryKubectl runs kubectl in the cluster's namespace.
func (c *cluster) tryKubectl(stdin string, args ...string) (string, error) {
	scopeArgs := []string{"--context", c.options.context, "--namespace", c.namespace}
	return runScript(stdin, nil, c.options.kubectl+` "$@"`, append(scopeArgs, args...)...)
}

// kubectlWithInput is like tryKubectl but aborts the scenario on failure.
func (c *cluster) kubectlWithInput(stdin string, args ...string) string {
	return c.must(c.tryKubectl(stdin, args...))
}

// kubectl is like kubectlWithInput but provides no input.
func (c *cluster) kubectl(args ...string) string { return c.kubectlWithInput("", args...) }

// create creates a Kubernetes object from a printf-style manifest.
func (c *cluster) create(format string, args ...any) {
	c.kubectlWithInput(fmt.Sprintf(format, args...), "create", "--filename", "-")
}

// get returns one field of a Kubernetes object, selected by JSONPath.
func (c *cluster) get(object, field string) string {
	return c.kubectl("get", object, "--output", "jsonpath={"+field+"}")
}

// nodeCommand runs a dengine-node subcommand in pod dengine-0.
func (c *cluster) nodeCommand(stdin string, args ...string) (string, error) {
	return c.tryKubectl(stdin, append([]string{"exec", "--stdin", "dengine-0", "--", "dengine-node"}, args...)...)
}

// waitFor polls check until it returns nil, and aborts the scenario on timeout.
func (c *cluster) waitFor(what string, check func() error) {
	deadline := time.Now().Add(waitTimeout)
	for tick := time.Tick(time.Second); ; <-tick {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(deadline) || c.p.Halted() {
			c.p.Fatalf("gave up waiting for %s: %v", what, err)
		}
	}
}

// members returns the membership as reported by the leader.
func (c *cluster) members() (m healthcheck.Membership, err error) {
	out, err := c.nodeCommand("", "members", "--json")
	if err != nil {
		return m, err
	}

	if err := json.Unmarshal([]byte(out), &m); err != nil {
		return m, err
	}
	if m.Leader.ID == "" {
		return m, fmt.Errorf("no leader: %s", m.Reason)
	}
	return m, nil
}

// leader returns the name of the leader's pod.
func (c *cluster) leader() string {
	m, err := c.members()
	return c.must(m.Leader.ID, err)
}

// waitUntilReady waits until every pod is ready and the cluster has exactly one voter per node pod.
func (c *cluster) waitUntilReady() {
	replicas := c.get("statefulset/dengine", ".spec.replicas")
	c.kubectl("rollout", "status", "statefulset/dengine", "--timeout", waitTimeout.String())
	c.kubectl("rollout", "status", "deployment/dengine-lb", "--timeout", waitTimeout.String())

	c.waitFor(replicas+" voters", func() error {
		m, err := c.members()
		if err != nil {
			return err
		}

		for _, member := range m.Members {
			if !member.Voter || member.CaughtUp == nil || !*member.CaughtUp {
				return fmt.Errorf("%s is not a voter or has not caught up", member.ID)
			}
		}
		if fmt.Sprint(len(m.Members)) != replicas {
			return fmt.Errorf("the cluster has %d members", len(m.Members))
		}
		return nil
	})
}
