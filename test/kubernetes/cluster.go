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
	// patience limits each wait. A pod's new address alone can be missing from DNS for 30 seconds.
	patience = 5 * time.Minute
)

// cluster is one installation of the manifest, in a namespace of its own.
type cluster struct {
	p         *harness.Program
	options   options
	namespace string
	token     string // secret for clients; empty without TLS and tokens
}

// install applies the manifest in a new namespace that enforces the Pod Security level restricted,
// and waits until all pods are ready.
func install(p *harness.Program, o options, isSecure bool) *cluster {
	text, err := os.ReadFile(manifestFile)
	if err != nil {
		p.Fatal(err)
	}
	c := &cluster{p: p, options: o, namespace: "dengine-test-" + strings.ToLower(rand.Text()[:10])}
	p.Cleanup(c.uninstall)
	c.create(`{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": %q,
		"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}`, c.namespace)
	if isSecure {
		c.createSecrets()
	}
	c.input(adapt(string(text), o.image, isSecure), "apply", "--filename", "-")
	c.awaitReady()
	return c
}

// adapt edits the manifest as its comments tell users to.
func adapt(manifest, image string, isSecure bool) string {
	if isSecure {
		manifest = strings.ReplaceAll(manifest, "  # DENGINE_", "  DENGINE_")
	} else { // the load needs /kv, which a program on node.Main closes unless it has tokens
		manifest = strings.Replace(manifest, "\ndata:\n", "\ndata:\n  DENGINE_KV_API: 'true'\n", 1)
	}
	return regexp.MustCompile(`(?m) image: .*$`).ReplaceAllLiteralString(manifest, " image: "+image)
}

// uninstall saves the logs after a failure, and deletes the namespace.
func (c *cluster) uninstall() {
	if c.p.Failed() && !c.p.Halted() {
		logs, _ := c.try("", "logs", "--selector", "app", "--prefix", "--tail", "500", "--ignore-errors")
		state, _ := c.try("", "get", "pods,pvc,events", "--output", "wide")
		c.p.Keep("pods", state+logs)
	}
	if _, err := c.try("", "delete", "namespace", c.namespace, "--ignore-not-found"); err != nil {
		fmt.Fprintf(os.Stderr, "delete the namespace %s by hand: %v\n", c.namespace, err)
	}
}

// createSecrets creates certificates and a token, and the Secrets that the manifest mounts.
func (c *cluster) createSecrets() {
	dir := c.p.TempDir()
	node := filepath.Join(harness.Programs(c.p), "dengine-node")
	c.shell(`"$NODE" certs --out "$DIR" 'nodes=*.node.dengine' lb:lb=dengine && mkdir "$DIR/tokens" &&
		"$NODE" token test read: write: >"$DIR/tokens/tokens" 2>"$DIR/secret"`, "NODE="+node, "DIR="+dir)
	c.token = regexp.MustCompile(`dng_\S+`).FindString(c.shell(`cat "$DIR/secret"`, "DIR="+dir))
	for name, folder := range map[string]string{"dengine-node-certs": "nodes", "dengine-lb-certs": "lb", "dengine-tokens": "tokens"} {
		files := make(map[string][]byte)
		paths, _ := filepath.Glob(filepath.Join(dir, folder, "*")) // the pattern is valid
		for _, path := range paths {
			content, err := os.ReadFile(path)
			if err != nil {
				c.p.Fatal(err)
			}
			files[filepath.Base(path)] = content
		}
		data, _ := json.Marshal(files) // a map of strings to bytes is always valid
		c.create(`{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": %q}, "data": %s}`, name, data)
	}
}

// execute runs a command to its end, and returns its standard output. The command has a process
// group of its own, so that Ctrl-C does not interrupt the cleanup.
func execute(stdin string, env []string, script string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*patience)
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

// must returns out. It ends the scenario after an error or an interrupt.
func (c *cluster) must(out string, err error) string {
	if err != nil || c.p.Halted() {
		c.p.Fatalf("%v%.2000s", err, out)
	}
	return out
}

// shell runs a command on this machine. The elements of env are NAME=value.
func (c *cluster) shell(script string, env ...string) string {
	return c.must(execute("", env, script))
}

// try runs kubectl in the namespace.
func (c *cluster) try(stdin string, args ...string) (string, error) {
	where := []string{"--context", c.options.context, "--namespace", c.namespace}
	return execute(stdin, nil, c.options.kubectl+` "$@"`, append(where, args...)...)
}

// input runs kubectl in the namespace, and ends the scenario if that fails.
func (c *cluster) input(stdin string, args ...string) string { return c.must(c.try(stdin, args...)) }

// kubectl is input for commands that read nothing.
func (c *cluster) kubectl(args ...string) string { return c.input("", args...) }

// create creates the object that a format and its arguments describe.
func (c *cluster) create(format string, args ...any) {
	c.input(fmt.Sprintf(format, args...), "create", "--filename", "-")
}

// get returns a field of an object.
func (c *cluster) get(object, field string) string {
	return c.kubectl("get", object, "--output", "jsonpath={"+field+"}")
}

// node runs a command of dengine-node in the pod dengine-0.
func (c *cluster) node(stdin string, args ...string) (string, error) {
	return c.try(stdin, append([]string{"exec", "--stdin", "dengine-0", "--", "dengine-node"}, args...)...)
}

// await repeats check until it returns nil, and ends the scenario if that takes too long.
func (c *cluster) await(what string, check func() error) {
	end := time.Now().Add(patience)
	for tick := time.Tick(time.Second); ; <-tick {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(end) || c.p.Halted() {
			c.p.Fatalf("waited in vain for %s: %v", what, err)
		}
	}
}

// members returns the members according to the leader.
func (c *cluster) members() (m healthcheck.Membership, err error) {
	out, err := c.node("", "members", "--json")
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

// awaitReady waits until all pods are ready, and the voters are exactly the nodes in these pods.
func (c *cluster) awaitReady() {
	replicas := c.get("statefulset/dengine", ".spec.replicas")
	c.kubectl("rollout", "status", "statefulset/dengine", "--timeout", patience.String())
	c.kubectl("rollout", "status", "deployment/dengine-lb", "--timeout", patience.String())
	c.await(replicas+" voters", func() error {
		m, err := c.members()
		if err != nil {
			return err
		}
		for _, member := range m.Members {
			if !member.Voter || member.CaughtUp == nil || !*member.CaughtUp {
				return fmt.Errorf("%s does not vote, or has not caught up", member.ID)
			}
		}
		if fmt.Sprint(len(m.Members)) != replicas {
			return fmt.Errorf("the cluster has %d members", len(m.Members))
		}
		return nil
	})
}
