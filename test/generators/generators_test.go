package generators

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

var clientsDir = flag.String("clients", "", "`directory` of the clients that build.sh has built")

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

// initialKeys is the transaction that prepares the cluster for a program.
const initialKeys = `{"then":[
	{"put":"app/old/1","value":""}, {"put":"app/old/2","value":""}, {"put":"app/gone","value":""},
	{"put":"app/spare","value":""}, {"put":"app/lease","value":"held"}]}`

// transcript is what every program must print. Binary keys and values appear in base64, and a minus
// sign marks a missing key.
const transcript = `get AP8=
stale 412 precondition_failed
get {"value":"inner"}
txn deleted=2 sum=2
many app/bin=AP8= -app/gone
batch 200 200 200 412
bodies sum=5 precondition_failed app/bin
page app/a b={"value":"inner"} app/batch/1=/w==
page app/bin=AP8= app/count=5
page app/lease=held YXBwL/8==odd
last YXBwL/8==odd
changes -app/bin
`

func TestGeneratedClients(t *testing.T) {
	if *clientsDir == "" {
		t.Skip(`run by "make generators"`)
	}
	programs, _ := filepath.Glob(filepath.Join(*clientsDir, "*/run")) // a bad pattern finds nothing
	if len(programs) == 0 {
		t.Fatalf("found no clients in %s", *clientsDir)
	}

	for _, program := range programs {
		t.Run(filepath.Base(filepath.Dir(program)), func(t *testing.T) {
			t.Parallel()
			t.Run("this version", func(t *testing.T) {
				c := harness.Start(t, harness.Options{})
				checkProgram(t, program, c, "http://"+c.Frontend)
			})
			t.Run("later version", func(t *testing.T) {
				c := harness.Start(t, harness.Options{})
				checkProgram(t, program, c, startFieldAdder(t, c.Frontend))
			})
		})
	}
}

// checkProgram runs a program against c, which it reaches at baseURL.
func checkProgram(t *testing.T, program string, c *harness.Cluster, baseURL string) {
	t.Helper()
	kv := "http://" + c.Frontend + "/kv/"
	if resp := c.Do(http.MethodPost, kv+"txn", initialKeys, "Content-Type: application/json"); resp.Status != http.StatusOK {
		t.Fatalf("writing the initial keys: status = %d (%s), want 200", resp.Status, resp.Body)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, program, baseURL)
	cmd.Dir = t.TempDir()
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("the program failed: %v\n%s%s", err, out, &stderr)
	}

	if diff := cmp.Diff(transcript, string(out)); diff != "" {
		t.Errorf("the output differs (-want +got):\n%s", diff)
	}
	if c.Do(http.MethodGet, kv+"app/lease", "").Header.Get("Dengine-TTL") == "" {
		t.Error("app/lease has no TTL, so the touch was not applied")
	}
}

// startFieldAdder starts a proxy that adds a field to every object in a JSON response, as a later
// version may do. It returns the proxy's URL.
func startFieldAdder(t *testing.T, addr string) string {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addr})
	proxy.ModifyResponse = func(resp *http.Response) error {
		if !strings.HasPrefix(resp.Header.Get("Content-Type"), "application/json") {
			return nil
		}
		defer resp.Body.Close()

		var value any
		if err := json.NewDecoder(resp.Body).Decode(&value); err != nil {
			return err
		}
		addFields(value)
		body, err := json.Marshal(value)
		resp.Body = io.NopCloser(bytes.NewReader(body))
		resp.Header.Set("Content-Length", strconv.Itoa(len(body)))
		return err
	}

	server := httptest.NewServer(proxy)
	t.Cleanup(server.Close)
	return server.URL
}

func addFields(value any) {
	switch value := value.(type) {
	case []any:
		for _, element := range value {
			addFields(element)
		}
	case map[string]any:
		for _, field := range value {
			addFields(field)
		}
		value["added_later"] = 1
	}
}
