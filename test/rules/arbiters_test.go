package rules

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const arbiters = module + "lb/internal/routing/"

// pureNames lists the packages that an arbiter may import, with the names that it may use from each.
var pureNames = map[string]string{
	"cmp":                     ".*",
	"fmt":                     "Sprint.*|Errorf",
	"maps":                    ".*",
	"net/netip":               ".*",
	"reflect":                 "DeepEqual",
	"slices":                  ".*",
	"strings":                 ".*",
	"time":                    "Time|Duration|Millisecond|Second|Minute",
	"go.uber.org/zap":         "Field|String|Strings|.*Level",
	"go.uber.org/zap/zapcore": "Level",
	arbiters + "arbiter":      ".*",
	module + "healthcheck": "Checks|Observation|Evidence|Report|Member|Role.*|Path.*|HTTPS|" +
		"Status|Unchecked|Up|NoRole|Refused|TimedOut|WrongKind|Failed",
}

// An arbiter's decisions depend on nothing but the facts and times that it is given, so that transcripts can
// replay them. An import rule cannot say that, because package time has both times and the clock.
func TestArbitersHaveNoClockLockOrIO(t *testing.T) {
	t.Parallel()
	checked := 0
	for _, p := range listPackages(t) {
		if !strings.HasPrefix(p.ImportPath, arbiters) {
			continue
		}

		for _, name := range p.GoFiles {
			file := filepath.Join(p.Dir, name)
			for _, bad := range findImpurities(t, file, nil) {
				t.Errorf("%s uses %s; pass it in as a fact, or ask for it in the Decision", file, bad)
			}
			checked++
		}
	}

	if checked == 0 {
		t.Errorf("found no files under %s", arbiters)
	}
}

func TestImpureArbiterIsDetected(t *testing.T) {
	t.Parallel()
	for source, want := range map[string]string{
		`import "time"; var now = time.Now`:             "time.Now",
		`import clock "time"; var since = clock.Since`:  "time.Since",
		`import . "time"`:                               "package time",
		`import "sync"`:                                 "package sync",
		`import "fmt"; var show = fmt.Println`:          "fmt.Println",
		`import "` + module + `lb/internal/pool"`:       "package " + module + "lb/internal/pool",
		`import "go.uber.org/zap"; var log *zap.Logger`: "zap.Logger",
		`func f() { go f() }`:                           "a goroutine",
		`var lock chan struct{}`:                        "a channel",
	} {
		if got := findImpurities(t, "a.go", "package a; "+source); !slices.Equal(got, []string{want}) {
			t.Errorf("%s: found %q, want %q", source, got, want)
		}
	}
}

// findImpurities returns what a file uses although an arbiter must not. If source is nil, it reads the file.
func findImpurities(t *testing.T, file string, source any) (found []string) {
	t.Helper()
	f, err := parser.ParseFile(token.NewFileSet(), file, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}

	imported := make(map[string]string) // keyed by local name
	for _, spec := range f.Imports {
		importPath, _ := strconv.Unquote(spec.Path.Value) // already validated by the parser
		name := path.Base(importPath)
		if spec.Name != nil {
			name = spec.Name.Name
		}

		if pureNames[importPath] == "" || name == "." {
			found = append(found, "package "+importPath)
			continue
		}
		imported[name] = importPath
	}

	for n := range ast.Preorder(f) {
		switch n := n.(type) {
		case *ast.GoStmt:
			found = append(found, "a goroutine")
		case *ast.ChanType:
			found = append(found, "a channel")
		case *ast.SelectorExpr:
			x, ok := n.X.(*ast.Ident)
			if !ok || imported[x.Name] == "" {
				continue
			}
			if from := imported[x.Name]; !regexp.MustCompile("^(" + pureNames[from] + ")$").MatchString(n.Sel.Name) {
				found = append(found, path.Base(from)+"."+n.Sel.Name)
			}
		}
	}
	return found
}
