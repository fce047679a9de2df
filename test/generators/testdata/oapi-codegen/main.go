// Command use uses the client from oapi-codegen, which is generated into the same package. The argument
// is the balancer's URL.
package main

import (
	"context"
	"encoding/base64"
	"fmt"
	"os"
	"strings"
)

const key = "app/a b"

var ctx = context.Background()

func main() {
	api := must(NewClientWithResponses(os.Args[1]))
	compareAndSwap(api)
	transaction(api)
	batch(api)
	listAndPoll(api)
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// either returns the text if there is one, and otherwise the bytes in base64.
func either(text *string, binary *[]byte) string {
	if text != nil {
		return *text
	}
	return base64.StdEncoding.EncodeToString(*binary)
}

func show(label string, items []Item) {
	for _, it := range items {
		if it.Found != nil && !*it.Found {
			label += " -" + *it.Key
		} else {
			label += " " + either(it.Key, it.KeyBase64) + "=" + either(it.Value, it.ValueBase64)
		}
	}
	fmt.Println(label)
}

func compareAndSwap(api *ClientWithResponses) {
	must(api.PutKeyWithBodyWithResponse(ctx, key, nil, "application/octet-stream", strings.NewReader("\x00\xff")))
	old := must(api.GetKeyWithResponse(ctx, key, &GetKeyParams{Raw: new(false)}))
	fmt.Println("get", either(old.JSON200.Value, old.JSON200.ValueBase64))

	params := &WriteKeyParams{IfMatch: new(old.HTTPResponse.Header.Get("ETag"))}
	write := KeyValue{Key: key, Value: new(`{"value":"inner"}`)}
	must(api.WriteKeyWithResponse(ctx, params, write))
	stale := must(api.WriteKeyWithResponse(ctx, params, write))
	fmt.Println("stale", stale.StatusCode(), stale.JSON412.Error)
	fmt.Println("get", *must(api.GetKeyWithResponse(ctx, key, nil)).JSON200.Value)
}

func transaction(api *ClientWithResponses) {
	results := must(api.RunTransactionWithResponse(ctx, nil, Transaction{
		If: &Checks{{Key: new("app/bin"), Exists: new(false)}},
		Then: &Operations{
			{DeletePrefix: new("app/old/")},
			{Add: new("app/count"), By: new(int64(2))},
			{Put: new("app/bin"), ValueBase64: &Base64{0, 0xff}},
			{PutBase64: new(Base64("app/\xff")), Value: new("odd")},
			{Delete: new("app/gone")},
			{Touch: new("app/lease"), Ttl: new("1h")},
		},
	})).JSON200.Results
	fmt.Printf("txn deleted=%d sum=%s\n", *results[0].Deleted, *results[1].Value)

	keys := Keys{Keys: &[]Key{"app/bin", "app/gone"}}
	show("many", must(api.GetKeysWithResponse(ctx, &GetKeysParams{Partial: new(false)}, keys)).JSON200.Items)
}

func batch(api *ClientWithResponses) {
	results := must(api.RunBatchWithResponse(ctx, &RunBatchParams{Failfast: new(false)}, Batch{Writes: []BatchWrite{
		{IdempotencyKey: "1", Put: new("app/batch/1"), ValueBase64: &Base64{0xff}},
		{IdempotencyKey: "2", Delete: new("app/spare")},
		{IdempotencyKey: "3", Then: &Operations{{Add: new("app/count"), By: new(int64(3))}}},
		{IdempotencyKey: "4", If: &Checks{{Key: new("app/bin"), Exists: new(false)}}},
	}})).JSON200.Results
	fmt.Println("batch", results[0].Status, results[1].Status, results[2].Status, results[3].Status)

	sum, failure := *(*results[2].Body.Results)[0].Value, results[3].Body
	fmt.Println("bodies sum="+sum, *failure.Error, *(*failure.Failed)[0].Key)
}

func listAndPoll(api *ClientWithResponses) {
	list := func(params ListKeysParams) *Page {
		params.Prefix = new("app/")
		return must(api.ListKeysWithResponse(ctx, &params)).JSON200
	}

	for params := (ListKeysParams{Limit: new(2), Reverse: new(false)}); ; {
		page := list(params)
		show("page", *page.Items)
		if page.Cursor == nil {
			break
		}
		params.Cursor = page.Cursor
	}
	show("last", *list(ListKeysParams{Limit: new(1), Reverse: new(true)}).Items)

	since := list(ListKeysParams{Since: new("")}).Since
	must(api.DeleteKeyWithResponse(ctx, "app/bin", nil))
	show("changes", *list(ListKeysParams{Since: since, Wait: new("5s")}).Items)
}
