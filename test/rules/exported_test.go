package rules

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// isPublic reports whether p is part of the public API.
func isPublic(p pkg) bool {
	isTool := strings.HasPrefix(p.ImportPath, module+"test/") || strings.HasPrefix(p.ImportPath, module+"bench/")
	return !isTool && p.Name != "main" && !strings.Contains(p.ImportPath+"/", "/internal/")
}

// Exported functions, fields and variables must not use unexported or internal types, because
// callers would have no way to refer to them.
func TestPublicAPIUsesOnlyPublicTypes(t *testing.T) {
	t.Parallel()
	for _, p := range listPackages(t) {
		path := strings.TrimPrefix(p.ImportPath, module)
		if !isPublic(p) {
			continue
		}

		for _, name := range p.GoFiles {
			file := filepath.Join(p.Dir, name)
			fset := token.NewFileSet()
			f, err := parser.ParseFile(fset, file, nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			for _, bad := range inaccessibleTypes(f) {
				t.Errorf("%s/%s:%d: public API uses unexported or internal type %s",
					path, name, fset.Position(bad.Pos()).Line, types.ExprString(bad))
			}
		}
	}
}

// Every doc link in a public package must point to a symbol that exists.
func TestGoDocLinksResolve(t *testing.T) {
	t.Parallel()
	broken := regexp.MustCompile(`\[\*?[A-Za-z.]*[A-Z]\w*\]`) // go doc strips the brackets from valid links
	for _, p := range listPackages(t) {
		if !isPublic(p) {
			continue
		}

		// go doc looks up every module in the dependency graph, even those that "go mod download" skips.
		// It can do without them if it runs in the package's directory.
		cmd := exec.Command("go", "doc", "-all")
		cmd.Dir = p.Dir
		cmd.Env = append(cmd.Environ(), "GOPROXY=off")
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("go doc %s: %v", p.ImportPath, err)
		}
		for _, link := range broken.FindAll(out, -1) {
			t.Errorf("package %s has a broken doc link: %s", p.Name, link)
		}
	}
}

// inaccessibleTypes returns the unexported or internal types used by f's exported declarations.
func inaccessibleTypes(f *ast.File) (out []ast.Expr) {
	internal := make(map[string]bool) // keyed by local import name
	for _, spec := range f.Imports {
		path, _ := strconv.Unquote(spec.Path.Value) // already validated by the parser
		name := path[strings.LastIndexByte(path, '/')+1:]
		if spec.Name != nil {
			name = spec.Name.Name
		}
		internal[name] = strings.Contains(path, "/internal/")
	}

	var check func(ast.Node) bool
	check = func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.SelectorExpr:
			if x, ok := n.X.(*ast.Ident); ok && internal[x.Name] {
				out = append(out, n)
			}
			return false

		case *ast.Ident:
			if !n.IsExported() && types.Universe.Lookup(n.Name) == nil {
				out = append(out, n)
			}

		case *ast.Field: // interface method, parameter or result; ignore its name
			ast.Inspect(n.Type, check)
			return false

		case *ast.StructType:
			for _, field := range n.Fields.List {
				exported := isExported(field.Type) // embedded fields are named after their type
				if len(field.Names) > 0 {
					exported = field.Names[0].IsExported()
				}
				if exported {
					ast.Inspect(field.Type, check)
				}
			}
			return false
		}
		return true
	}

	for _, d := range f.Decls {
		switch d := d.(type) {
		case *ast.FuncDecl:
			if d.Name.IsExported() && (d.Recv == nil || isExported(d.Recv.List[0].Type)) {
				ast.Inspect(d.Type, check)
			}
		case *ast.GenDecl:
			for _, spec := range d.Specs {
				switch s := spec.(type) {
				case *ast.TypeSpec:
					if s.Name.IsExported() {
						ast.Inspect(s.Type, check)
					}
				case *ast.ValueSpec:
					if s.Names[0].IsExported() && s.Type != nil {
						ast.Inspect(s.Type, check)
					}
				}
			}
		}
	}
	return out
}

// isExported reports whether e is an exported type or a pointer to one.
func isExported(e ast.Expr) bool {
	if p, ok := e.(*ast.StarExpr); ok {
		e = p.X
	}
	if s, ok := e.(*ast.SelectorExpr); ok {
		e = s.Sel
	}
	name, ok := e.(*ast.Ident)
	return ok && name.IsExported()
}
