package rules

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// docs/reference must list every path and error code used by dengine-node and dengine-lb, and no
// obsolete codes. Those that only the balancer sees are documented in docs/internals/state.md instead.
func TestErrorCodesAndAPIPathsAreDocumented(t *testing.T) {
	t.Parallel()
	doc := ""
	for _, file := range []string{
		"../../docs/reference/api.md",
		"../../docs/reference/admin-api.md",
		"../../docs/reference/errors.md",
		"../../docs/internals/state.md",
	} {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		doc += string(text)
	}

	var files []*ast.File
	packages := listPackages(t)
	for _, p := range packages {
		linksPackage := func(program pkg) bool {
			return (program.ImportPath == module+"cmd/dengine-node" || program.ImportPath == module+"cmd/dengine-lb") &&
				slices.Contains(program.Deps, p.ImportPath)
		}
		if !strings.HasPrefix(p.ImportPath, module) || !slices.ContainsFunc(packages, linksPackage) {
			continue
		}
		for _, file := range p.GoFiles {
			f, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, file), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, f)
		}
	}

	codes, paths := codesAndPaths(files)
	for code := range codes {
		if !strings.Contains(doc, "`"+code+"`") {
			t.Errorf("error code %s is not documented in docs/reference", code)
		}
	}
	for path := range paths {
		if !strings.HasSuffix(path, "/") {
			path += "`"
		}
		if !strings.Contains(doc, "`"+path) {
			t.Errorf("path %s is not documented in docs/reference", path)
		}
	}

	rows := regexp.MustCompile("(?m)^\\| (?:\\d{3} )?\\| `(\\w+)` \\|").FindAllStringSubmatch(doc, -1)
	for _, row := range rows {
		if !codes[row[1]] {
			t.Errorf("docs/reference lists the error code %s, which no program returns", row[1])
		}
	}

	if len(rows) == 0 {
		t.Error("found no error codes in docs/reference")
	}
	if len(paths) == 0 {
		t.Error("found no paths in the source")
	}
}

var (
	pathRE      = regexp.MustCompile(`^/[a-z]+([/-][a-z]*)*$`)
	errorCodeRE = regexp.MustCompile(`^[a-z]+(_[a-z]+)*$`)
	codeIdentRE = regexp.MustCompile(`^[cC]ode($|[A-Z])`) // matches identifiers such as code, Code and codeBehind
	errorJSONRE = regexp.MustCompile(`^\{"error":"(\w+)"`)
)

// codesAndPaths extracts error codes and URL paths from the string literals in files. A literal
// counts as an error code if it is assigned to a field, parameter, result, variable or constant
// whose name starts with the word "code".
func codesAndPaths(files []*ast.File) (codes, paths map[string]bool) {
	codes, paths = make(map[string]bool), make(map[string]bool)
	// positions maps each function or type to the indexes of its error code parameters or fields.
	positions := make(map[string][]int)
	walk := func(visit func(ast.Node)) {
		for _, f := range files {
			ast.Inspect(f, func(n ast.Node) bool { visit(n); return true })
		}
	}

	// First pass: find the declarations that take an error code.
	walk(func(n ast.Node) {
		switch n := n.(type) {
		case *ast.FuncDecl:
			positions[n.Name.Name] = append(positions[n.Name.Name], codePositions(n.Type.Params)...)
		case *ast.TypeSpec:
			if s, ok := n.Type.(*ast.StructType); ok {
				positions[n.Name.Name] = codePositions(s.Fields)
			}
		}
	})

	// addCodes records the values at the given indexes as error codes.
	addCodes := func(indexes []int, values []ast.Expr) {
		for _, i := range indexes {
			if i < len(values) && errorCodeRE.MatchString(stringValue(values[i])) {
				codes[stringValue(values[i])] = true
			}
		}
	}

	// Second pass: collect the literals.
	walk(func(n ast.Node) {
		switch n := n.(type) {
		case *ast.BasicLit:
			if s := stringValue(n); pathRE.MatchString(s) && !strings.HasPrefix(s, "/proc/") && !strings.HasPrefix(s, "/dev/") {
				paths[s] = true
			} else if m := errorJSONRE.FindStringSubmatch(s); m != nil {
				codes[m[1]] = true
			}

		case *ast.FuncDecl:
			results := codePositions(n.Type.Results)
			ast.Inspect(n, func(n ast.Node) bool {
				if r, ok := n.(*ast.ReturnStmt); ok {
					addCodes(results, r.Results)
				}
				return true
			})

		case *ast.CallExpr:
			addCodes(positions[baseName(n.Fun)], n.Args)

		case *ast.AssignStmt:
			for i, lhs := range n.Lhs {
				if codeIdentRE.MatchString(baseName(lhs)) {
					addCodes([]int{i}, n.Rhs)
				}
			}

		case *ast.ValueSpec:
			for i, lhs := range n.Names {
				if codeIdentRE.MatchString(lhs.Name) {
					addCodes([]int{i}, n.Values)
				}
			}

		case *ast.KeyValueExpr:
			if codeIdentRE.MatchString(baseName(n.Key)) {
				addCodes([]int{0}, []ast.Expr{n.Value})
			}

		case *ast.CompositeLit:
			typ, rows := n.Type, []ast.Expr{n}
			if list, ok := n.Type.(*ast.ArrayType); ok {
				typ, rows = list.Elt, n.Elts
			}
			indexes := positions[baseName(typ)]
			if s, ok := typ.(*ast.StructType); ok {
				indexes = codePositions(s.Fields)
			}
			for _, row := range rows {
				if row, ok := row.(*ast.CompositeLit); ok {
					addCodes(indexes, row.Elts)
				}
			}
		}
	})
	return codes, paths
}

// codePositions returns the indexes of the parameters, results or fields that hold an error code,
// judging by their names.
func codePositions(list *ast.FieldList) (indexes []int) {
	if list == nil {
		return nil
	}

	i := 0
	for _, f := range list.List {
		for _, n := range f.Names {
			if codeIdentRE.MatchString(n.Name) && baseName(f.Type) == "string" {
				indexes = append(indexes, i)
			}
			i++
		}
		if len(f.Names) == 0 {
			i++
		}
	}
	return indexes
}

// baseName returns the last element of a qualified name, such as "c" for a.b.c.
func baseName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	}
	return ""
}

// stringValue returns the value of e if it is a string literal, or "" otherwise.
func stringValue(e ast.Expr) string {
	if l, ok := e.(*ast.BasicLit); ok && l.Kind == token.STRING {
		s, err := strconv.Unquote(l.Value)
		if err == nil {
			return s
		}
	}
	return ""
}
