package rules

import (
	"path"
	"regexp"
	"strings"
	"testing"
)

// eraseAdviceRE matches the usual ways of telling an operator to erase a node's data.
var eraseAdviceRE = regexp.MustCompile(`(?i)\bempty (its|their|this|all|the)[\w' ]{0,20} data director|` +
	`\bdelete (its|their|this) (data )?director|find /var/lib/dengine .*-delete`)

// A node's directory may hold the only copy of a write, so messages and guides must never say to erase it.
func TestAdviceMovesDataAsideInsteadOfErasingIt(t *testing.T) {
	t.Parallel()
	eachFile(t, func(file string, text []byte) {
		isCode := path.Ext(file) == ".go" && !strings.HasSuffix(file, "_test.go")
		if !isCode && !strings.HasPrefix(file, "docs/") {
			return
		}
		for _, advice := range eraseAdviceRE.FindAll(text, -1) {
			t.Errorf("%s says %q; tell the operator to move the data aside instead", file, advice)
		}
	})
}
