package plan

import (
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

// A --node-cmd must produce the same output as it would if typed into a shell.
func TestCustomCommandBehavesAsIfTypedInShell(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ command, arg, want string }{
		{`cd / && pwd`, "", "/"},
		{"cd /\npwd\n", "", "/"},
		{`(cd / && pwd)`, "", "/"},
		{`export A=1; printenv A`, "", "1"},
		{`B='x  y'; A=$B printenv A`, "", "x  y"},
		{`A="x y" B=2 printenv A B`, "", "x y\n2"},
		{`A=$(echo x y) printenv A`, "", "x y"},
		{`A="$(echo "x y")" printenv A`, "", "x y"},
		{`A=${UNSET:-x y} printenv A`, "", "x y"},
		{"A=x \\\n  B=y \\\n  printenv A B", "", "x\ny"},
		{`exec echo a`, "", "a"},
		{`A=1 exec printenv A`, "", "1"},
		{`eval 'echo a'`, "", "a"},
		{`. /dev/null`, "", ""},
		{`for dir in a; do echo ${dir} {id}; done`, "", "a n1"},
		{`if true; then echo a; fi`, "", "a"},
		{`echo a | tr a b`, "", "b"},
		{`echo a & wait`, "", "a"},
		{`false || echo a # a comment`, "", "a"},
		{`echo a`, "b  c", "a b  c"},
		{"cd / && echo a;\n", "b", "a b"},
		{`echo a "$@" | tr b c`, "b", "a c"},
		{`sh -c 'echo "$@"' sh a`, "b", "a b"},
	} {
		o := defaultOptions()
		o.Command = tc.command
		if tc.arg != "" {
			o.NodeArgs = []string{tc.arg}
		}
		p, err := New(o, []string{"n1"})
		if err != nil {
			t.Fatal(err)
		}

		out, err := exec.Command("/bin/sh", p.Nodes[0].Args...).CombinedOutput()
		if err != nil {
			t.Errorf("command %q with argument %q failed: %v\n%s", tc.command, tc.arg, err, out)
			continue
		}
		if got := strings.TrimSpace(string(out)); got != tc.want {
			t.Errorf("command %q with argument %q printed %q, want %q", tc.command, tc.arg, got, tc.want)
		}
	}
}

// The program must replace the shell, because the kernel only kills direct children when dengine-up
// dies.
func TestSimpleShellCommandIsRunWithExec(t *testing.T) {
	t.Parallel()
	for _, command := range []string{`sh -c 'true; echo $$'`, `A='x; y' B="&${A}" sh -c "echo \$\$" $((1 + 1)) 2>&1`} {
		cmd := exec.Command("/bin/sh", shellArgs(command, nil)...)
		out, err := cmd.Output()
		if err != nil {
			t.Fatal(err)
		}
		if got, want := strings.TrimSpace(string(out)), strconv.Itoa(cmd.Process.Pid); got != want {
			t.Errorf("command %q ran with pid %s, want the shell's pid %s", command, got, want)
		}
	}
}
