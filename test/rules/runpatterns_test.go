package rules

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	testSelector      = regexp.MustCompile(`-(?:run|skip)[ =]\S+`)
	selectedTest      = regexp.MustCompile(`\bTest\w+\$?`)
	packageArgument   = regexp.MustCompile(`\./[\w/-]+`)
	essentialTests    = regexp.MustCompile(`(?m)^ESSENTIAL := ((?:.*\\\n)*.*)`)
	essentialPackages = regexp.MustCompile(`(?m)^ESSENTIAL_PACKAGES := .*`)
)

// "go test" succeeds when -run matches nothing, so renaming a test could silently disable it.
func TestScriptsSelectOnlyTestsThatExist(t *testing.T) {
	t.Parallel()
	eachFile(t, func(file string, text []byte) {
		if ext := path.Ext(file); ext == ".go" || ext == ".md" {
			return
		}

		for line := range strings.Lines(string(text)) {
			for _, pattern := range selectedTest.FindAllString(testSelector.FindString(line), -1) {
				checkTestExists(t, file, pattern, packageArgument.FindAllString(line, -1))
			}
		}

		if file == "Makefile" {
			list := essentialTests.FindString(string(text))
			if list == "" {
				t.Error("the Makefile does not define ESSENTIAL, the list of essential tests")
			}
			packages := packageArgument.FindAllString(essentialPackages.FindString(string(text)), -1)
			for _, name := range selectedTest.FindAllString(list, -1) {
				checkTestExists(t, file, name+"$", packages)
			}
		}
	})
}

// checkTestExists fails t unless one of the packages has a test that matches pattern, which is
// either a prefix or a full name followed by "$".
func checkTestExists(t *testing.T, script, pattern string, packages []string) {
	t.Helper()
	declaration := "\nfunc " + strings.Replace(pattern, "$", "(", 1)

	for _, pkg := range packages {
		files, err := filepath.Glob(filepath.Join("../..", pkg, "*_test.go"))
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			source, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			if strings.Contains(string(source), declaration) {
				return
			}
		}
	}

	t.Errorf("%s uses the test pattern %s, which matches no test in %v", script, pattern, packages)
}
