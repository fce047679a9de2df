package openapi

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

const descriptionPath = "docs/reference/openapi.yaml"

// loadDescription returns the validated description. The file lets responses have extra fields, so
// that generated clients survive upgrades. The result does not, so that we notice undescribed ones.
func loadDescription(t *testing.T) *openapi3.T {
	t.Helper()
	doc, err := openapi3.NewLoader().LoadFromFile("../../" + descriptionPath)
	if err != nil {
		t.Fatal(err)
	}
	if err := doc.Validate(t.Context()); err != nil {
		t.Fatalf("%s is invalid: %v", descriptionPath, err)
	}

	for _, schema := range doc.Components.Schemas {
		if len(schema.Value.Properties) > 0 {
			schema.Value.AdditionalProperties.Has = new(false)
		}
	}
	return doc
}

// A request is an HTTP request. Its headers have the form "Name: value".
type request struct {
	line    string // the method and the target, such as "GET /kv"
	body    string
	headers []string
}

func req(line, body string, headers ...string) request { return request{line, body, headers} }

// with returns a copy of r that has more headers.
func (r request) with(headers ...string) request {
	return request{r.line, r.body, slices.Concat(r.headers, headers)}
}

// A checker sends requests, and compares them and their responses with the description.
type checker struct {
	t    *testing.T
	doc  *openapi3.T
	addr string
	used map[string]bool // the statuses and parameters seen so far, such as "getKey 404" and "getKey raw"
}

func newChecker(t *testing.T, addr string) *checker {
	return &checker{t: t, doc: loadDescription(t), addr: addr, used: make(map[string]bool)}
}

// valid sends a request that the description must allow, and checks the response.
func (c *checker) valid(status int, r request) harness.Response {
	c.t.Helper()
	input := c.prepare(r)
	if err := openapi3filter.ValidateRequest(c.t.Context(), input); err != nil {
		c.t.Errorf("%s: the description forbids this request: %.500v", r.line, err)
	}

	for _, p := range parameters(input.Route) {
		if input.Request.URL.Query().Has(p.Name) || input.Request.Header.Get(p.Name) != "" || p.In == openapi3.ParameterInPath {
			c.used[input.Route.Operation.OperationID+" "+p.Name] = true
		}
	}
	return c.send(status, r, input)
}

// invalid sends a request that the description must forbid, and checks the response.
func (c *checker) invalid(status int, r request) {
	c.t.Helper()
	input := c.prepare(r)
	if openapi3filter.ValidateRequest(c.t.Context(), input) == nil {
		c.t.Errorf("%.100s %.100s: the description allows this request", r.line, r.body)
	}
	c.send(status, r, input)
}

// prepare builds the HTTP request and finds its operation.
func (c *checker) prepare(r request) *openapi3filter.RequestValidationInput {
	c.t.Helper()
	method, target, _ := strings.Cut(r.line, " ")
	out, err := http.NewRequestWithContext(c.t.Context(), method, "http://"+c.addr+target, strings.NewReader(r.body))
	if err != nil {
		c.t.Fatal(err)
	}

	switch method {
	case http.MethodPost:
		out.Header.Set("Content-Type", "application/json")
	case http.MethodPut:
		out.Header.Set("Content-Type", "application/octet-stream")
	}
	for _, header := range r.headers {
		name, value, _ := strings.Cut(header, ": ")
		out.Header.Set(name, value)
	}

	// The library's routers don't allow slashes in a path parameter.
	path := out.URL.Path
	if item := c.doc.Paths.Value(path); item == nil || item.GetOperation(method) == nil {
		path = "/kv/{key}"
	}
	return &openapi3filter.RequestValidationInput{
		Request:    out,
		Route:      c.route(method, path),
		PathParams: map[string]string{"key": strings.TrimPrefix(out.URL.Path, "/kv/")},
		Options:    &openapi3filter.Options{AuthenticationFunc: openapi3filter.NoopAuthenticationFunc},
	}
}

func (c *checker) route(method, path string) *routers.Route {
	item := c.doc.Paths.Value(path)
	return &routers.Route{Spec: c.doc, Path: path, PathItem: item, Method: method, Operation: item.GetOperation(method)}
}

// routes returns every operation in the description.
func (c *checker) routes() (all []*routers.Route) {
	for _, path := range c.doc.Paths.InMatchingOrder() {
		for _, method := range slices.Sorted(maps.Keys(c.doc.Paths.Value(path).Operations())) {
			all = append(all, c.route(method, path))
		}
	}
	return all
}

func parameters(route *routers.Route) (all []*openapi3.Parameter) {
	for _, p := range slices.Concat(route.PathItem.Parameters, route.Operation.Parameters) {
		all = append(all, p.Value)
	}
	return all
}

// send sends a prepared request and checks the response.
func (c *checker) send(status int, r request, input *openapi3filter.RequestValidationInput) harness.Response {
	c.t.Helper()
	resp := c.do(input.Request)
	if resp.Status != status {
		c.t.Fatalf("%.100s %.100s: status = %d, want %d; body: %.200s", r.line, r.body, resp.Status, status, resp.Body)
	}

	if err := c.checkResponse(input, resp); err != nil {
		c.t.Errorf("%.100s: the %d response departs from the description: %.800v", r.line, status, err)
	}
	c.used[input.Route.Operation.OperationID+" "+strconv.Itoa(status)] = true
	return resp
}

func (c *checker) do(r *http.Request) harness.Response {
	c.t.Helper()
	client := http.Client{Timeout: harness.WaitTimeout}
	resp, err := client.Do(r)
	if err != nil {
		c.t.Fatal(err)
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	if err != nil {
		c.t.Fatal(err)
	}
	return harness.Response{Status: resp.StatusCode, Header: resp.Header, Body: string(body)}
}

// genericHeaders are the response headers that HTTP libraries and caches handle by themselves.
var genericHeaders = []string{
	"Cache-Control", "Connection", "Content-Length", "Content-Type", "Date", "Vary", "X-Content-Type-Options",
}

// checkResponse is stricter than the library. It also requires that the description mentions the
// status, every header and the error code.
func (c *checker) checkResponse(input *openapi3filter.RequestValidationInput, resp harness.Response) error {
	responses := input.Route.Operation.Responses
	isHead := input.Route.Method == http.MethodHead
	described := responses.Status(resp.Status)
	if isHead {
		described = cmp.Or(described, responses.Default())
	}
	if described == nil {
		return fmt.Errorf("status %d is not described", resp.Status)
	}

	known := slices.AppendSeq(slices.Clone(genericHeaders), maps.Keys(described.Value.Headers))
	for name := range resp.Header {
		if !slices.ContainsFunc(known, func(k string) bool { return strings.EqualFold(k, name) }) {
			return fmt.Errorf("header %s is not described", name)
		}
	}
	if code := resp.Code(); code != "" && !strings.Contains(*described.Value.Description, "`"+code+"`") {
		return fmt.Errorf("error code %s is not described", code)
	}

	// The library skips HEAD and 304, so present every response as the only one of a GET.
	route, get := *input.Route, *input.Request
	get.Method = http.MethodGet
	route.Operation = &openapi3.Operation{Responses: openapi3.NewResponses(openapi3.WithStatus(http.StatusOK, described))}
	return openapi3filter.ValidateResponse(c.t.Context(), &openapi3filter.ResponseValidationInput{
		RequestValidationInput: &openapi3filter.RequestValidationInput{Request: &get, Route: &route},
		Status:                 http.StatusOK,
		Header:                 resp.Header,
		Body:                   io.NopCloser(strings.NewReader(resp.Body)),
	})
}

// checkCoverage reports the described statuses and parameters that no request has exercised.
func (c *checker) checkCoverage() {
	c.t.Helper()
	for _, route := range c.routes() {
		names := slices.Collect(maps.Keys(route.Operation.Responses.Map()))
		for _, p := range parameters(route) {
			names = append(names, p.Name)
		}

		for _, name := range names {
			if id := route.Operation.OperationID; name != "default" && !c.used[id+" "+name] {
				c.t.Errorf("%s: %s is described, but no request exercised it", id, name)
			}
		}
	}
}
