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
	codeBlock  = regexp.MustCompile("(?ms)^```(\\w+)\n(.*?)^```$")
	prompt     = regexp.MustCompile(`^(\w*)\$ (.*)$`)
	titled     = regexp.MustCompile(`^# (/[^\s,]+)`)
	ports      = regexp.MustCompile(`(:|port )(808[0-38]|908[1-3]|1000[1-3])\b`)
	assignment = regexp.MustCompile(`^(\w+)=\$\(`)
	foreground = regexp.MustCompile(`^(?:make up|(?:bin/)?dengine-up)( --.*)?$`) // runs until the test ends
	killJob    = regexp.MustCompile(`^kill (-9 )?%(\d)`)
	diagnosis  = regexp.MustCompile(`^dengine-node doctor\b`)
	question   = regexp.MustCompile(`^(curl (-s )?[\w.:/]+|curl -i \S*localhost:1000\S+|(bin/)?dengine-node (members|doctor|kv list)\b.*|(bin/)?dengine-up status|tail .*)$`)
)

// document is a document whose commands the test runs: on this machine with other ports, or on hosts of their own.
type document struct {
	t        *testing.T
	text     string
	dir      string // working directory of the commands
	programs string
	offset   int                // offset of all ports
	vars     []string           // variables that earlier commands have set, as NAME=value
	jobs     []*harness.Process // the commands that ended with "&"

	hosts *hosts // nil: the commands run on this machine
}

// openDocument returns the files with these paths in the repository as one document.
func openDocument(t *testing.T, names ...string) *document {
	var text []byte
	for _, name := range names {
		page, err := os.ReadFile(filepath.Join("../..", name))
		if err != nil {
			t.Fatal(err)
		}
		text = append(text, page...)
	}
	p := &document{t: t, text: string(text), dir: t.TempDir(), programs: harness.Programs(t), offset: harness.FreeOffset(t, 10, 8080, 9081, 10001)}
	if err := os.Symlink(p.programs, filepath.Join(p.dir, "bin")); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(p.dir, ".curlrc"), []byte("no-progress-meter"), 0o600); err != nil { // on a terminal, curl shows no progress for short responses
		t.Fatal(err)
	}
	return p
}

// follow runs the commands of the document in order, and compares their output. A code block that begins with "# /path"
// is a file, which is written on every host. In a console block, a command follows a prompt with the name of a host,
// and its output follows the command. … matches any text.
func (d *document) follow() {
	for _, block := range codeBlock.FindAllStringSubmatch(d.text, -1) {
		if block[1] == "console" {
			d.console(block[2])
		} else if path := titled.FindStringSubmatch(block[2]); path != nil {
			d.hosts.file(path[1], block[2])
		}
	}
}

// here returns text with the ports that the test uses.
func (d *document) here(text string) string {
	if d.hosts != nil {
		return text
	}
	return ports.ReplaceAllStringFunc(text, func(port string) string {
		parts := ports.FindStringSubmatch(port)
		n, _ := strconv.Atoi(parts[2])
		return parts[1] + strconv.Itoa(n+d.offset)
	})
}

// copyFile copies a file of the repository to the working directory, with the ports that the test uses.
func (d *document) copyFile(name string) {
	text, err := os.ReadFile(filepath.Join("../..", name))
	if err != nil {
		d.t.Fatal(err)
	}
	target := filepath.Join(d.dir, name)
	if err := os.MkdirAll(filepath.Dir(target), 0o700); err != nil {
		d.t.Fatal(err)
	}
	if err := os.WriteFile(target, []byte(d.here(string(text))), 0o600); err != nil {
		d.t.Fatal(err)
	}
}

// console runs the commands of a console block.
func (d *document) console(text string) {
	lines := strings.Split(strings.TrimSpace(text), "\n")
	for i := 0; i < len(lines); {
		typed := prompt.FindStringSubmatch(lines[i])
		if typed == nil {
			d.t.Fatalf("a console block does not begin with a command: %q", lines[i])
		}
		var seen []string
		for i++; i < len(lines) && !prompt.MatchString(lines[i]); i++ {
			seen = append(seen, lines[i])
		}
		d.enter(typed[1], typed[2], seen)
	}
}

// shell returns a command for the shell of a host.
func (d *document) shell(host, command string) *exec.Cmd {
	if d.hosts != nil {
		return d.hosts.named(host).Command(command)
	}
	cmd := exec.Command("/bin/sh", "-c", d.here(command))
	cmd.Dir, cmd.Env = d.dir, d.env()
	return cmd
}

func (d *document) env() []string {
	return slices.Concat(os.Environ(), d.vars, []string{
		"PATH=" + d.programs + ":" + os.Getenv("PATH"), "DENGINE_UP_PORT_OFFSET=" + strconv.Itoa(d.offset), "DENGINE_UP_SOCKET=" + filepath.Join(d.dir, "up.sock"), "TMPDIR=" + d.dir, "CURL_HOME=" + d.dir,
		"DENGINE_URL=" + d.here("localhost:8080"),
		"DENGINE_LB_LISTEN=" + d.here("127.0.0.1:8080"), "DENGINE_LB_ADMIN_LISTEN=" + d.here("127.0.0.1:8088"),
	})
}

// stay runs dengine-up until the test ends.
func (d *document) stay(host string, args ...string) *harness.Process {
	args = append(args, calm...)
	if d.hosts != nil {
		return d.hosts.named(host).Run(d.t, "root", append([]string{"env", "--chdir=/root", "dengine-up"}, args...))
	}
	return harness.Foreign(d.t, d.dir, filepath.Join(d.programs, "dengine-up"), args, d.env()...)
}

// background starts a command as a job.
func (d *document) background(host, command string) *harness.Process {
	script := "exec " + d.here(command)
	if d.hosts != nil {
		return d.hosts.named(host).Run(d.t, "root", []string{"env", "--chdir=/root", "sh", "-c", script})
	}
	return harness.Foreign(d.t, d.dir, "/bin/sh", []string{"-c", script}, d.env()...)
}

// enter runs a command and compares its output. A command that only reads is repeated until the output is as shown.
func (d *document) enter(host, command string, seen []string) {
	if strings.Contains(command, "curl ") {
		if _, err := harness.Find("curl"); err != nil {
			harness.Skip(d.t, err)
		}
	}
	if strings.Contains(command, "--faults") {
		harness.RequireAddress(d.t, "127.0.0.2")
	}

	d.t.Logf("%s$ %s", host, command)
	run := func() (string, error) {
		out, err := d.shell(host, command).CombinedOutput()
		if err == nil || diagnosis.MatchString(command) { // on a busy machine, doctor has findings, and fails
			err = d.shows(string(out), seen)
		}
		if err != nil {
			err = fmt.Errorf("%s$ %s: %w\n%s", host, command, err, out)
		}
		return string(out), err
	}
	words := strings.Fields(command)
	switch {
	case assignment.MatchString(command):
		name := assignment.FindStringSubmatch(command)[1]
		value, err := d.shell(host, command+`; printf %s "$`+name+`"`).Output()
		if err != nil || len(value) == 0 {
			d.t.Fatalf("%s is %q, %v, want a value", name, value, err)
		}
		d.vars = append(d.vars, name+"="+string(value))
	case words[0] == "systemctl":
		d.hosts.systemctl(host, words[1:])
	case words[0] == "apt":
		d.hosts.apt(host, command)
	case foreground.MatchString(command):
		up := d.stay(host, strings.Fields(foreground.FindStringSubmatch(d.here(command))[1])...)
		harness.Eventually(d.t, command, func() error { return d.shows(up.Log(), seen) })
	case strings.HasSuffix(command, " &"):
		d.jobs = append(d.jobs, d.background(host, strings.TrimSuffix(command, " &")))
	case killJob.MatchString(command):
		parts := killJob.FindStringSubmatch(command)
		number, _ := strconv.Atoi(parts[2])
		if parts[1] == "" {
			d.jobs[number-1].Stop()
		} else {
			d.jobs[number-1].Kill()
		}
	case question.MatchString(command):
		harness.Eventually(d.t, "the output of a command", func() error { _, err := run(); return err })
	default:
		out, err := run()
		if err != nil {
			d.t.Fatal(err)
		}
		d.t.Log(out)
	}
}

// shows returns an error if out lacks one of the lines. Of an HTTP response, the whole body must match.
func (d *document) shows(out string, seen []string) error {
	if i := slices.Index(seen, ""); i > 0 && strings.HasPrefix(seen[0], "HTTP/") {
		head, body, _ := strings.Cut(out, "\r\n\r\n")
		if !regexp.MustCompile(`(?s)^` + d.pattern(strings.Join(seen[i:], "\n")) + `\s*$`).MatchString(body) {
			return fmt.Errorf("the body is not %q", seen[i+1:])
		}
		out, seen = head, seen[:i]
	}
	for _, line := range seen {
		at := regexp.MustCompile(d.pattern(line)).FindStringIndex(out)
		if at == nil {
			return fmt.Errorf("the output lacks %q", line)
		}
		out = out[at[1]:]
	}
	return nil
}

// pattern returns a regular expression for text as the document shows it.
func (d *document) pattern(text string) string {
	return strings.Join(strings.Fields(strings.ReplaceAll(regexp.QuoteMeta(d.here(text)), "…", ".*")), `\s*`)
}
