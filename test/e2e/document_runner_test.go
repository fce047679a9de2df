package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

var (
	codeBlockRE  = regexp.MustCompile("(?ms)^```(\\w+)\n(.*?)^```$")
	listBlockRE  = regexp.MustCompile("(?ms)^   ```\\w+\n.*?^   ```$") // a code block in a numbered list
	promptRE     = regexp.MustCompile(`^(\w*)\$ (.*)$`)
	fileHeaderRE = regexp.MustCompile(`^# (/[^\s,]+)`)
	portRE       = regexp.MustCompile(`(:|port )(808[0-38]|908[1-3]|1000[1-3])\b`)
	assignmentRE = regexp.MustCompile(`^(\w+)=\$\(`)
	foregroundRE = regexp.MustCompile(`^(?:make up|(?:bin/)?dengine-up)( --.*)?$`) // commands that run until the test finishes
	killJobRE    = regexp.MustCompile(`^kill (-9 )?%(\d)`)
	doctorRE     = regexp.MustCompile(`^dengine-node doctor\b`)
	readOnlyRE   = regexp.MustCompile(`^(curl (-s )?[\w.:/]+|curl -i \S*localhost:1000\S+|` +
		`(bin/)?dengine-node (members|doctor|kv list|backup .*--at)\b.*|(bin/)?dengine-up status|tail .*)$`)
)

// A document runs the commands shown in a Markdown page, either locally on remapped ports or on
// simulated hosts.
type document struct {
	t        *testing.T
	text     string
	dir      string // working directory for commands
	programs string
	offset   int                // added to every port number
	vars     []string           // NAME=value pairs set by earlier commands
	jobs     []*harness.Process // background jobs started with "&"

	hosts *hosts // if nil, commands run locally
}

// openDocument concatenates the given files into one document. Paths are relative to the repository
// root.
func openDocument(t *testing.T, names ...string) *document {
	t.Helper()
	d := &document{
		t:        t,
		text:     readPages(t, names...),
		dir:      t.TempDir(),
		programs: harness.Programs(t),
		offset:   harness.FreeOffset(t, 10, 8080, 9081, 10001),
	}
	if err := os.Symlink(d.programs, filepath.Join(d.dir, "bin")); err != nil {
		t.Fatal(err)
	}

	// Match what users see: on a terminal, curl hides its progress meter for short responses.
	if err := os.WriteFile(filepath.Join(d.dir, ".curlrc"), []byte("no-progress-meter"), 0o600); err != nil {
		t.Fatal(err)
	}
	return d
}

// readPages concatenates the given files, and removes the indentation from code blocks in lists.
func readPages(t *testing.T, names ...string) string {
	t.Helper()
	var text strings.Builder
	for _, name := range names {
		text.WriteString(readRepoFile(t, name))
	}
	return listBlockRE.ReplaceAllStringFunc(text.String(), func(block string) string {
		return strings.ReplaceAll(strings.TrimLeft(block, " "), "\n   ", "\n")
	})
}

// excerpt returns the text from start up to the next occurrence of end.
func (d *document) excerpt(start, end string) string {
	d.t.Helper()
	_, rest, _ := strings.Cut(d.text, start)
	text, _, found := strings.Cut(rest, end)
	if !found {
		d.t.Fatalf("the document has no text between %q and %q", start, end)
	}
	return start + text
}

// excerptFrom returns the text from start to the end of the document.
func (d *document) excerptFrom(start string) string {
	d.t.Helper()
	_, rest, found := strings.Cut(d.text, start)
	if !found {
		d.t.Fatalf("the document does not contain %q", start)
	}
	return start + rest
}

// run executes the document's commands in order and checks their output.
//
// In a console block, each command is preceded by a prompt, which may include a hostname, and
// followed by its expected output, in which "…" matches any text. A code block that starts with "#
// /path" is written to that path on every host.
func (d *document) run() {
	d.t.Helper()
	d.runExcerpt(d.text)
}

// runExcerpt is like run, but executes only the given part of the document.
func (d *document) runExcerpt(text string) {
	d.t.Helper()
	for _, block := range codeBlockRE.FindAllStringSubmatch(text, -1) {
		if block[1] == "console" {
			d.runConsoleBlock(block[2])
		} else if path := fileHeaderRE.FindStringSubmatch(block[2]); path != nil {
			d.hosts.writeFileOnAll(path[1], block[2])
		}
	}
}

// remapPorts replaces the default port numbers in text with the ones allocated to this test.
func (d *document) remapPorts(text string) string {
	if d.hosts != nil {
		return text
	}
	return portRE.ReplaceAllStringFunc(text, func(port string) string {
		parts := portRE.FindStringSubmatch(port)
		n, _ := strconv.Atoi(parts[2])
		return parts[1] + strconv.Itoa(n+d.offset)
	})
}

// copyFile copies a file from the repository into the working directory, remapping its ports.
func (d *document) copyFile(name string) {
	d.t.Helper()
	text, err := os.ReadFile(filepath.Join("../..", name))
	if err != nil {
		d.t.Fatal(err)
	}

	target := filepath.Join(d.dir, name)
	if err := os.MkdirAll(filepath.Dir(target), 0o700); err != nil {
		d.t.Fatal(err)
	}
	if err := os.WriteFile(target, []byte(d.remapPorts(string(text))), 0o600); err != nil {
		d.t.Fatal(err)
	}
}

// A check is a command in a console block, along with the output shown for it.
type check struct {
	doc           *document
	host, command string
	want          []string
}

// parseConsoleBlock splits a console block into its commands.
func (d *document) parseConsoleBlock(text string) []check {
	d.t.Helper()
	var checks []check
	for line := range strings.SplitSeq(strings.TrimSpace(text), "\n") {
		if match := promptRE.FindStringSubmatch(line); match != nil {
			checks = append(checks, check{doc: d, host: match[1], command: match[2]})
			continue
		}
		if len(checks) == 0 {
			d.t.Fatalf("console block does not start with a command: %q", line)
		}
		last := &checks[len(checks)-1]
		last.want = append(last.want, line)
	}
	return checks
}

// runConsoleBlock runs each command in a console block.
func (d *document) runConsoleBlock(text string) {
	d.t.Helper()
	for _, c := range d.parseConsoleBlock(text) {
		d.runCommand(c.host, c.command, c.want)
	}
}

// shell returns a command that runs in a shell on the given host.
func (d *document) shell(host, command string) *exec.Cmd {
	if d.hosts != nil {
		return d.hosts.get(host).Command(command)
	}
	cmd := exec.Command("/bin/sh", "-c", d.remapPorts(command))
	cmd.Dir, cmd.Env = d.dir, d.env()
	return cmd
}

func (d *document) env() []string {
	return slices.Concat(os.Environ(), d.vars, []string{
		"PATH=" + d.programs + ":" + os.Getenv("PATH"),
		"DENGINE_UP_PORT_OFFSET=" + strconv.Itoa(d.offset),
		"DENGINE_UP_SOCKET=" + filepath.Join(d.dir, "up.sock"),
		"TMPDIR=" + d.dir,
		"CURL_HOME=" + d.dir,
		"DENGINE_URL=" + d.remapPorts("localhost:8080"),
		"DENGINE_LB_LISTEN=" + d.remapPorts("127.0.0.1:8080"),
		"DENGINE_LB_ADMIN_LISTEN=" + d.remapPorts("127.0.0.1:8088"),
	})
}

// startLauncher runs dengine-up for the rest of the test.
func (d *document) startLauncher(host string, args ...string) *harness.Process {
	args = append(args, stableLeaderUpArgs...)
	if d.hosts != nil {
		return d.hosts.get(host).Run(d.t, "root", append([]string{"env", "--chdir=/root", "dengine-up"}, args...))
	}
	return harness.StartProcess(d.t, d.dir, filepath.Join(d.programs, "dengine-up"), args, d.env()...)
}

// startJob runs a command in the background.
func (d *document) startJob(host, command string) *harness.Process {
	script := "exec " + d.remapPorts(command)
	if d.hosts != nil {
		return d.hosts.get(host).Run(d.t, "root", []string{"env", "--chdir=/root", "sh", "-c", script})
	}
	return harness.StartProcess(d.t, d.dir, "/bin/sh", []string{"-c", script}, d.env()...)
}

// runCommand runs a command and checks its output against want. Read-only commands are retried
// until the output matches.
func (d *document) runCommand(host, command string, want []string) {
	d.t.Helper()
	if strings.Contains(command, "curl ") {
		if _, err := harness.LookPath("curl"); err != nil {
			harness.Skip(d.t, err)
		}
	}
	if strings.Contains(command, "--faults") {
		harness.RequireAddress(d.t, "127.0.0.2")
	}

	d.t.Logf("%s$ %s", host, command)
	run := func() (string, error) {
		out, err := d.shell(host, command).CombinedOutput()
		// Ignore doctor's exit code, since it may find problems on a busy machine.
		if err == nil || doctorRE.MatchString(command) {
			err = d.matchOutput(string(out), want)
		}
		if err != nil {
			err = fmt.Errorf("%s$ %s: %w\n%s", host, command, err, out)
		}
		return string(out), err
	}

	words := strings.Fields(command)
	switch {
	case assignmentRE.MatchString(command):
		name := assignmentRE.FindStringSubmatch(command)[1]
		value, err := d.shell(host, command+`; printf %s "$`+name+`"`).Output()
		if err != nil {
			d.t.Fatalf("%s: %v", command, err)
		}
		if len(value) == 0 {
			d.t.Fatalf("$%s is empty after running %s", name, command)
		}
		d.vars = append(d.vars, name+"="+string(value))

	case words[0] == "systemctl":
		d.hosts.systemctl(host, words[1:])
	case words[0] == "apt":
		d.hosts.apt(host, command)

	case foregroundRE.MatchString(command) && !slices.Contains(words, "--detach"):
		up := d.startLauncher(host, strings.Fields(foregroundRE.FindStringSubmatch(d.remapPorts(command))[1])...)
		harness.Eventually(d.t, command, func() error { return d.matchOutput(up.Log(), want) })

	case strings.HasSuffix(command, " &"):
		if d.hosts != nil { // as a shell does, start again at %1 once the earlier jobs have finished
			d.jobs = slices.DeleteFunc(d.jobs, func(p *harness.Process) bool { return !p.Running() })
		}
		d.jobs = append(d.jobs, d.startJob(host, strings.TrimSuffix(command, " &")))

	case command == "kill $!":
		d.jobs[len(d.jobs)-1].Stop()
	case killJobRE.MatchString(command):
		parts := killJobRE.FindStringSubmatch(command)
		number, _ := strconv.Atoi(parts[2])
		if parts[1] == "" {
			d.jobs[number-1].Stop()
		} else {
			d.jobs[number-1].Kill()
		}

	case readOnlyRE.MatchString(command):
		harness.Eventually(d.t, "the documented output", func() error { _, err := run(); return err })

	default:
		out, err := run()
		if err != nil {
			d.t.Fatal(err)
		}
		d.t.Log(out)
	}
}

// matchOutput returns an error unless out contains the wanted lines in order. For an HTTP response,
// the body must match in full.
func (d *document) matchOutput(out string, want []string) error {
	if i := slices.Index(want, ""); i > 0 && strings.HasPrefix(want[0], "HTTP/") {
		headers, body, _ := strings.Cut(out, "\r\n\r\n")
		if !regexp.MustCompile(`(?s)^` + d.pattern(strings.Join(want[i:], "\n")) + `\s*$`).MatchString(body) {
			return fmt.Errorf("body does not match %q", want[i+1:])
		}
		out, want = headers, want[:i]
	}

	for _, line := range want {
		loc := regexp.MustCompile(d.pattern(line)).FindStringIndex(out)
		if loc == nil {
			return fmt.Errorf("output does not contain %q", line)
		}
		out = out[loc[1]:]
	}
	return nil
}

// pattern converts expected output from the document into a regular expression.
func (d *document) pattern(text string) string {
	return strings.Join(strings.Fields(strings.ReplaceAll(regexp.QuoteMeta(d.remapPorts(text)), "…", ".*")), `\s*`)
}
