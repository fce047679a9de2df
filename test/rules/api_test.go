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

// docs/reference lists every path and every error code in the source of dengine-node and dengine-lb, and no other error codes.
// Those that only balancers see are in the notes on the design of the API instead.
func TestCodesAndPathsAreDocumented(t *testing.T) {
	t.Parallel()
	doc := ""
	for _, file := range []string{"../../docs/reference/api.md", "../../docs/reference/admin-api.md", "../../docs/reference/errors.md",
		"../../node/internal/httpapi/DESIGN.md"} {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		doc += string(text)
	}
	var files []*ast.File
	packages := list(t)
	for _, p := range packages {
		served := func(program pkg) bool {
			return (program.ImportPath == module+"cmd/dengine-node" || program.ImportPath == module+"cmd/dengine-lb") &&
				slices.Contains(program.Deps, p.ImportPath)
		}
		if !strings.HasPrefix(p.ImportPath, module) || !slices.ContainsFunc(packages, served) {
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
			t.Errorf("docs/reference lacks the error code %s", code)
		}
	}
	for path := range paths {
		if !strings.HasSuffix(path, "/") {
			path += "`"
		}
		if !strings.Contains(doc, "`"+path) {
			t.Errorf("docs/reference lacks the path %s", path)
		}
	}
	rows := regexp.MustCompile("(?m)^\\| (?:\\d{3} )?\\| `(\\w+)` \\|").FindAllStringSubmatch(doc, -1)
	for _, row := range rows {
		if !codes[row[1]] {
			t.Errorf("docs/reference lists the error code %s, which no program returns", row[1])
		}
	}
	if len(rows) == 0 || len(paths) == 0 {
		t.Errorf("found %d error codes in docs/reference and %d paths in the source", len(rows), len(paths))
	}
}

var (
	pathText = regexp.MustCompile(`^/[a-z]+([/-][a-z]*)*$`)
	codeText = regexp.MustCompile(`^[a-z]+(_[a-z]+)*$`)
	codeName = regexp.MustCompile(`^[cC]ode($|[A-Z])`) // names of variables with an error code: code, Code, codeBehind
	errorIn  = regexp.MustCompile(`^\{"error":"(\w+)"`)
)

// codesAndPaths returns the string literals that are paths, and those that are error codes. A literal is an error code if it becomes
// the value of a field, parameter, result, variable or constant whose name is "code" or starts with it.
func codesAndPaths(files []*ast.File) (codes, paths map[string]bool) {
	codes, paths = make(map[string]bool), make(map[string]bool)
	positions := make(map[string][]int) // for each function or type: the positions of its parameters or fields for error codes
	each := func(look func(ast.Node)) {
		for _, f := range files {
			ast.Inspect(f, func(n ast.Node) bool { look(n); return true })
		}
	}
	each(func(n ast.Node) {
		switch n := n.(type) {
		case *ast.FuncDecl:
			positions[n.Name.Name] = append(positions[n.Name.Name], codePositions(n.Type.Params)...)
		case *ast.TypeSpec:
			if s, ok := n.Type.(*ast.StructType); ok {
				positions[n.Name.Name] = codePositions(s.Fields)
			}
		}
	})
	// give adds the values at these positions to the error codes.
	give := func(places []int, values []ast.Expr) {
		for _, i := range places {
			if i < len(values) && codeText.MatchString(text(values[i])) {
				codes[text(values[i])] = true
			}
		}
	}
	each(func(n ast.Node) {
		switch n := n.(type) {
		case *ast.BasicLit:
			if s := text(n); pathText.MatchString(s) {
				paths[s] = true
			} else if m := errorIn.FindStringSubmatch(s); m != nil {
				codes[m[1]] = true
			}
		case *ast.FuncDecl:
			results := codePositions(n.Type.Results)
			ast.Inspect(n, func(n ast.Node) bool {
				if r, ok := n.(*ast.ReturnStmt); ok {
					give(results, r.Results)
				}
				return true
			})
		case *ast.CallExpr:
			give(positions[name(n.Fun)], n.Args)
		case *ast.AssignStmt:
			for i, to := range n.Lhs {
				if codeName.MatchString(name(to)) {
					give([]int{i}, n.Rhs)
				}
			}
		case *ast.ValueSpec:
			for i, to := range n.Names {
				if codeName.MatchString(to.Name) {
					give([]int{i}, n.Values)
				}
			}
		case *ast.KeyValueExpr:
			if codeName.MatchString(name(n.Key)) {
				give([]int{0}, []ast.Expr{n.Value})
			}
		case *ast.CompositeLit:
			of, rows := n.Type, []ast.Expr{n}
			if list, ok := n.Type.(*ast.ArrayType); ok {
				of, rows = list.Elt, n.Elts
			}
			places := positions[name(of)]
			if s, ok := of.(*ast.StructType); ok {
				places = codePositions(s.Fields)
			}
			for _, row := range rows {
				if row, ok := row.(*ast.CompositeLit); ok {
					give(places, row.Elts)
				}
			}
		}
	})
	return codes, paths
}

// codePositions returns the positions of the parameters, results or fields whose names say that they have an error code.
func codePositions(list *ast.FieldList) (places []int) {
	if list == nil {
		return nil
	}
	i := 0
	for _, f := range list.List {
		for _, n := range f.Names {
			if codeName.MatchString(n.Name) && name(f.Type) == "string" {
				places = append(places, i)
			}
			i++
		}
		if len(f.Names) == 0 {
			i++
		}
	}
	return places
}

// name returns the last part of a name: c for a.b.c.
func name(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	}
	return ""
}

// text returns the value of a string literal.
func text(e ast.Expr) string {
	if l, ok := e.(*ast.BasicLit); ok && l.Kind == token.STRING {
		s, err := strconv.Unquote(l.Value)
		if err == nil {
			return s
		}
	}
	return ""
}
