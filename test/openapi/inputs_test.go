package openapi

import (
	"encoding/json"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/program/buildinfo"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/test/harness"
	"github.com/getkin/kin-openapi/openapi3"
	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// balancerHeaders are the request headers that only dengine-lb sends.
var balancerHeaders = []string{protocol.HeaderSession, protocol.HeaderSequence, protocol.HeaderWaited}

// When a node rejects an unknown method, parameter, header or field, it lists the ones that it
// accepts. The description must have the same lists.
func TestDescriptionListsEveryInput(t *testing.T) {
	t.Parallel()
	cluster := harness.Start(t, harness.Options{Nodes: 1, NoLB: true})
	c := newChecker(t, cluster.Nodes[0].HTTP)

	for path, item := range c.doc.Paths.Map() {
		described := item.Operations()
		if path != protocol.PathKV { // the other paths are also keys
			maps.Copy(described, c.doc.Paths.Value("/kv/{key}").Operations())
		}
		allow := cluster.Do(http.MethodPatch, "http://"+c.addr+path, "").Header.Get("Allow")
		compareNames(t, "methods of "+path, slices.Collect(maps.Keys(described)), strings.Split(allow, ", "))
	}

	for _, r := range allOperations {
		if strings.HasPrefix(r.line, http.MethodHead) { // the response would have no message
			continue
		}

		var query, headers []string
		for _, p := range parameters(c.prepare(r).Route) {
			if p.In == openapi3.ParameterInQuery {
				query = append(query, p.Name)
			} else if strings.HasPrefix(p.Name, protocol.HeaderPrefix) {
				headers = append(headers, p.Name)
			}
		}
		compareNames(t, "parameters of "+r.line, query, acceptedNames(c, r.query("unknown")))
		compareNames(t, "headers of "+r.line, headers, acceptedNames(c, r.with("Dengine-Unknown: 1")))
	}

	for schema, r := range map[string]request{
		"KeyValue":    req("POST /kv", `{"unknown":1}`),
		"Keys":        req("POST /kv/get", `{"unknown":1}`),
		"Transaction": req("POST /kv/txn", `{"unknown":1}`),
		"Check":       req("POST /kv/txn", `{"if":[{"unknown":1}]}`),
		"Operation":   req("POST /kv/txn", `{"then":[{"unknown":1}]}`),
		"Batch":       req("POST /kv/batch", `{"unknown":1}`),
		"BatchWrite":  req("POST /kv/batch", `{"writes":[{"unknown":1}]}`),
	} {
		fields := c.doc.Components.Schemas[schema].Value.Properties
		compareNames(t, "fields of "+schema, slices.Collect(maps.Keys(fields)), acceptedNames(c, r))
	}
}

// acceptedNames sends a request that contains an unknown name, and returns the names that the error
// message suggests instead.
func acceptedNames(c *checker, r request) []string {
	c.t.Helper()
	var body struct {
		protocol.Problem
		Results []struct{ Body protocol.Problem } // only for a batch
	}
	if err := json.Unmarshal([]byte(c.do(c.prepare(r).Request).Body), &body); err != nil {
		c.t.Fatalf("%s: %v", r.line, err)
	}
	if len(body.Results) > 0 {
		body.Problem = body.Results[0].Body
	}

	_, list, ok := strings.Cut(body.Message, ": want ")
	if !ok {
		return nil
	}
	return slices.DeleteFunc(strings.Split(list, ", "), func(name string) bool { return slices.Contains(balancerHeaders, name) })
}

func compareNames(t *testing.T, what string, described, accepted []string) {
	t.Helper()
	if diff := cmp.Diff(described, accepted, cmpopts.SortSlices(strings.Compare), cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("%s differ (-described +accepted):\n%s", what, diff)
	}
}

func TestDescriptionHasTheCurrentVersion(t *testing.T) {
	t.Parallel()
	if got := loadDescription(t).Info.Version; got != buildinfo.Version() {
		t.Errorf("info.version in %s = %s, want %s", descriptionPath, got, buildinfo.Version())
	}
}

// This catches the constructs that have broken generated clients, without running "make generators".
func TestDescriptionHasOnlyPlainShapes(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../" + descriptionPath)
	if err != nil {
		t.Fatal(err)
	}
	for _, keyword := range regexp.MustCompile(`\b(oneOf|anyOf|allOf|not|dependentRequired):`).FindAll(text, -1) {
		t.Errorf("found %s state the rule in a description instead", keyword)
	}

	doc, err := openapi3.NewLoader().LoadFromData(text)
	if err != nil {
		t.Fatal(err)
	}
	for name, schema := range doc.Components.Schemas {
		s := schema.Value
		if len(s.Enum) > 0 && !s.Type.Is(openapi3.TypeString) {
			t.Errorf("%s has an enum, but is not a string", name)
		}
		if len(s.Properties) > 0 && s.AdditionalProperties.Has == nil {
			t.Errorf("%s needs additionalProperties: true in a response, or false in a request", name)
		}
	}
}
