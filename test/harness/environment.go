package harness

import (
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
)

// Test runs a package's tests in a predictable environment and returns the exit code. Call it from
// TestMain in every package that starts programs, mounts disks or runs code that reads environment
// variables.
//
// It unsets the user's dengine and proxy variables, resets the umask, and enters a private mount
// namespace if it can. Variables that configure the tests themselves start with DENGINE_TEST_.
func Test(m interface{ Run() int }) int {
	EnterNamespace()

	for _, variable := range userEnv {
		if affectsPrograms(variable) {
			name, _, _ := strings.Cut(variable, "=")
			os.Unsetenv(name)
		}
	}
	os.Setenv("DENGINE_TEST_SOCKET_SUFFIX", SocketSuffix)
	syscall.Umask(0o022)

	defer Cleanup()
	return m.Run()
}

// SocketSuffix is appended to the directory in which dengine-up looks for running clusters. Without
// it, "make down" would find the clusters of a test run as well as the user's own.
const SocketSuffix = "-test"

// userEnv is the environment that this process started with. The go command needs it to download
// modules through the user's proxy.
var userEnv = os.Environ()

// affectsPrograms reports whether a variable, given as NAME=value, changes the behaviour of dengine
// or of the HTTP clients that the tests run.
func affectsPrograms(variable string) bool {
	name, _, _ := strings.Cut(variable, "=")
	if strings.HasPrefix(name, "DENGINE_") {
		return !strings.HasPrefix(name, "DENGINE_TEST_")
	}
	isProxy := strings.HasSuffix(strings.ToLower(name), "_proxy")
	return isProxy || slices.Contains([]string{"KUBERNETES_SERVICE_HOST", "NOTIFY_SOCKET", "GOMEMLIMIT"}, name)
}

// CleanEnv returns this process's environment without dengine and proxy settings, and with dir as
// the home directory.
func CleanEnv(dir string) []string {
	env := slices.DeleteFunc(os.Environ(), affectsPrograms)
	return append(env, "HOME="+dir, "XDG_DATA_HOME="+dir, "XDG_CONFIG_HOME="+dir)
}

// DefaultSignals makes the programs that t starts from now on respond to SIGHUP and SIGINT, even if
// the tests run under nohup or as a background job. An ignored signal stays ignored across exec,
// but a handled one reverts to its default action, so the test handles both until it ends.
func DefaultSignals(t T) {
	discard := make(chan os.Signal, 1)
	for _, s := range ignoredSignals {
		signal.Notify(discard, s)
	}
	t.Cleanup(func() { signal.Stop(discard) })
}

// ignoredSignals is computed at startup because signal.Ignored returns false once any test has
// called signal.Notify, although signal.Stop makes the process ignore the signal again.
var ignoredSignals = slices.DeleteFunc([]os.Signal{syscall.SIGHUP, syscall.SIGINT}, func(s os.Signal) bool {
	return !signal.Ignored(s)
})
