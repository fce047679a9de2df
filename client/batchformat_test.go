package client_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"testing"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// The response is lost, so each put must also match its retry, which is encoded differently.
func TestBatchedPutsPreserveValues(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	values := []string{"plain <text>", `"`, `\n`, "\n", "é", "\xff"}
	var callers []caller
	for i, value := range values {
		callers = append(callers, writer(t.Context(), f.put(fmt.Sprint("ok/", i), value)))
	}

	for _, batches := range []action{forward, dropResponse} {
		results := sendBatch(t, f.client(batches), callers...)
		for i, want := range values {
			wantResults(t, results[i:i+1], "ok")
			if got := f.get(fmt.Sprint("ok/", i)).Value; got != want {
				t.Errorf("value stored by a batched put = %q, want %q", got, want)
			}
		}
	}
	f.wantAlone(int32(len(values)))
}

// If nodes changed their formatting, the client would silently fall back to package json.
func TestFastParserAcceptsRealBatchResponse(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Nodes: 1})
	body := c.Do(http.MethodPost, "http://"+c.Frontend+"/kv/batch", `{"writes":[
		{"idempotency_key":"1","put":"a","value":"1"},
		{"idempotency_key":"2","put":"b","value":"2"}]}`).Body

	for n, want := range map[int]bool{1: false, 2: true, 3: false} {
		if _, got := client.ScanPutResults(body, n); got != want {
			t.Errorf("scanPutResults(%q, %d) = %t, want %t", body, n, got, want)
		}
	}
}

func TestFastParserDecodesReadsLikePackageJSON(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Nodes: 1})
	url := "http://" + c.Frontend + "/kv/"
	c.Do(http.MethodPut, url+"text?ttl=1h", "plain é")
	c.Do(http.MethodPut, url+"escaped", "\"}]}\n\\n\x00é")
	c.Do(http.MethodPut, url+"binary", "\xff")

	body := c.Do(http.MethodPost, url+"get?partial", `{"keys":["text","missing}","escaped"]}`).Body
	got, ok := client.ScanItems(body, 3)
	if !ok {
		t.Fatalf("scanItems rejected the response %q", body)
	}
	var want struct{ Items []client.WireItem }
	if err := json.Unmarshal([]byte(body), &want); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want.Items, got); diff != "" {
		t.Errorf("decoded items (-want +got):\n%s", diff)
	}

	for n := range len(body) {
		if _, ok := client.ScanItems(body[:n], 3); ok {
			t.Errorf("scanItems accepted the truncated response %q", body[:n])
		}
	}

	body = c.Do(http.MethodPost, url+"get?partial", `{"keys":["text","binary"]}`).Body
	if _, ok := client.ScanItems(body, 2); ok {
		t.Errorf("scanItems accepted %q, want base64 values to be left to package json", body)
	}
}
