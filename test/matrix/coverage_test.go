package matrix

import (
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/test/harness"
)

// balancerHeaders are the request headers that only the balancer sends.
var balancerHeaders = []string{protocol.HeaderSession, protocol.HeaderSequence, protocol.HeaderWaited}

// Every method, path, query parameter and Dengine- header that a node accepts must be sent by some
// row. Since there is no fault, this also shows that the rows themselves are sound.
func TestEveryPartOfTheAPIHasARow(t *testing.T) {
	t.Parallel()
	// With the race detector, an append can take seconds. The node would treat that as a disk fault.
	options := harness.Options{Nodes: 1, NodeArgs: []string{"--disk-timeout", "1m"}}
	tr := newTrial(t, fault{name: "no fault"}, options, false)
	paths := apiPaths(t)

	var sent sync.Map
	for _, c := range tr.clients {
		c.onSend = func(r request) {
			for _, feature := range featuresOf(r, paths) {
				sent.Store(feature, true)
			}
		}
	}
	tr.start()
	tr.settle()
	tr.stop()
	tr.judgeEndings()

	for _, c := range tr.clients {
		for _, f := range c.failures {
			t.Errorf("%s failed without a fault: %v", c.row.name, f.failure)
		}
	}
	for _, feature := range acceptedFeatures(tr, paths) {
		if _, ok := sent.Load(feature); !ok {
			t.Errorf("no row sends %s; add one to rows_test.go", feature)
		}
	}
}

var pathConstantRE = regexp.MustCompile(`\bPath\w+ += "(/[^"]*)"`)

// apiPaths returns the paths in package protocol, except for those that are reserved for balancers.
func apiPaths(t *testing.T) (paths []string) {
	t.Helper()
	files, err := filepath.Glob("../../internal/protocol/*.go")
	if err != nil {
		t.Fatal(err)
	}

	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range pathConstantRE.FindAllStringSubmatch(string(source), -1) {
			if path := match[1]; path != protocol.PathPrimary && !strings.HasPrefix(path, "/dengine/") {
				paths = append(paths, path)
			}
		}
	}

	if !slices.Contains(paths, protocol.PathTxn) {
		t.Fatalf("found the paths %q in package protocol, want them to include %s", paths, protocol.PathTxn)
	}
	return paths
}

// featuresOf returns the parts of the API that r uses, in the same form as acceptedFeatures.
func featuresOf(r request, paths []string) []string {
	path, query, _ := strings.Cut(strings.Fields(r.line)[1], "?")
	if strings.HasPrefix(path, protocol.PathKey) && !slices.Contains(paths, path) {
		path = protocol.PathKey
	}
	endpoint := r.method() + " " + path

	features := []string{endpoint}
	parameters, _ := url.ParseQuery(query) // the node rejects an invalid query
	for name := range parameters {
		features = append(features, endpoint+"?"+name)
	}
	for _, header := range r.headers {
		name, _, _ := strings.Cut(header, ":")
		features = append(features, name)
	}
	return features
}

// acceptedFeatures returns the endpoints, parameters and headers that a node accepts. It finds them
// by sending invalid requests, since the errors list the alternatives.
func acceptedFeatures(tr *trial, paths []string) (features []string) {
	tr.t.Helper()
	ask := func(method, path, query string, headers ...string) harness.Response {
		if path == protocol.PathKey {
			path += "key"
		}
		return tr.Do(method, "http://"+tr.Nodes[0].HTTP+path+query, "", headers...)
	}
	methods := func(path string) []string {
		return strings.Split(ask("UNKNOWN", path, "").Header.Get("Allow"), ", ")
	}

	for _, path := range paths {
		for _, method := range methods(path) {
			isKey := path != protocol.PathKey && strings.HasPrefix(path, protocol.PathKey)
			if isKey && slices.Contains(methods(protocol.PathKey), method) { // such as GET /kv/txn
				continue
			}

			endpoint := method + " " + path
			features = append(features, endpoint)
			if method == http.MethodHead { // takes the same parameters as GET
				continue
			}
			for _, name := range alternatives(tr.t, ask(method, path, "?unknown")) {
				features = append(features, endpoint+"?"+name)
			}
			features = append(features, alternatives(tr.t, ask(method, path, "", "Dengine-Unknown: 1"))...)
		}
	}

	slices.Sort(features)
	return slices.DeleteFunc(slices.Compact(features), func(f string) bool { return slices.Contains(balancerHeaders, f) })
}

// alternatives returns the names that an error about an unknown parameter or header suggests.
func alternatives(t *testing.T, resp harness.Response) []string {
	t.Helper()
	message := protocol.ParseProblem([]byte(resp.Body)).Message
	if strings.HasSuffix(message, "does not take any") {
		return nil
	}

	_, names, ok := strings.Cut(message, ": want ")
	if !ok {
		t.Fatalf("the error %q does not list the accepted names", resp.Body)
	}
	return strings.Split(names, ", ")
}
