// Command use uses the client from openapi-generator's "go". The argument is the balancer's URL.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"

	c "github.com/GIT_USER_ID/GIT_REPO_ID"
)

const key = "app/a b"

var ctx = context.Background()

func main() {
	cfg := c.NewConfiguration()
	cfg.Servers[0].URL = os.Args[1]
	api := c.NewAPIClient(cfg).DefaultAPI

	compareAndSwap(api)
	transaction(api)
	batch(api)
	listAndPoll(api)
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](body T, _ *http.Response, err error) T {
	check(err)
	return body
}

func ptr[T any](v T) *T { return &v }

func show(label string, items []c.Item) {
	for _, it := range items {
		if it.HasFound() && !it.GetFound() {
			label += " -" + it.GetKey()
		} else {
			label += " " + cmp.Or(it.GetKey(), it.GetKeyBase64()) + "=" + cmp.Or(it.GetValue(), it.GetValueBase64())
		}
	}
	fmt.Println(label)
}

func compareAndSwap(api *c.DefaultAPIService) {
	check(os.WriteFile("value", []byte{0, 0xff}, 0o600))
	file, err := os.Open("value")
	check(err)
	must(api.PutKey(ctx, key).Body(file).Execute())
	old, resp, err := api.GetKey(ctx, key).Raw(false).Execute()
	check(err)
	fmt.Println("get", old.GetValueBase64())

	write := api.WriteKey(ctx).KeyValue(c.KeyValue{Key: key, Value: ptr(`{"value":"inner"}`)}).IfMatch(resp.Header.Get("ETag"))
	must(write.Execute())
	var stale *c.GenericOpenAPIError
	if _, resp, err := write.Execute(); errors.As(err, &stale) {
		fmt.Println("stale", resp.StatusCode, stale.Model().(c.Problem).Error)
	}
	fmt.Println("get", must(api.GetKey(ctx, key).Execute()).GetValue())
}

func transaction(api *c.DefaultAPIService) {
	results := must(api.RunTransaction(ctx).Transaction(c.Transaction{
		If: []c.Check{{Key: ptr("app/bin"), Exists: ptr(false)}},
		Then: []c.Operation{
			{DeletePrefix: ptr("app/old/")},
			{Add: ptr("app/count"), By: ptr[int64](2)},
			{Put: ptr("app/bin"), ValueBase64: ptr("AP8=")},
			{PutBase64: ptr("YXBwL/8="), Value: ptr("odd")},
			{Delete: ptr("app/gone")},
			{Touch: ptr("app/lease"), Ttl: ptr("1h")},
		},
	}).Execute()).Results
	fmt.Printf("txn deleted=%d sum=%s\n", results[0].GetDeleted(), results[1].GetValue())
	show("many", must(api.GetKeys(ctx).Keys(c.Keys{Keys: []string{"app/bin", "app/gone"}}).Partial(false).Execute()).Items)
}

func batch(api *c.DefaultAPIService) {
	results := must(api.RunBatch(ctx).Failfast(false).Batch(c.Batch{Writes: []c.BatchWrite{
		{IdempotencyKey: "1", Put: ptr("app/batch/1"), ValueBase64: ptr("/w==")},
		{IdempotencyKey: "2", Delete: ptr("app/spare")},
		{IdempotencyKey: "3", Then: []c.Operation{{Add: ptr("app/count"), By: ptr[int64](3)}}},
		{IdempotencyKey: "4", If: []c.Check{{Key: ptr("app/bin"), Exists: ptr(false)}}},
	}}).Execute()).Results
	fmt.Println("batch", results[0].Status, results[1].Status, results[2].Status, results[3].Status)
	fmt.Println("bodies sum="+results[2].Body.Results[0].GetValue(), results[3].Body.GetError(), results[3].Body.Failed[0].GetKey())
}

func listAndPoll(api *c.DefaultAPIService) {
	list := api.ListKeys(ctx).Prefix("app/")
	for next := list.Limit(2).Reverse(false); ; {
		page := must(next.Execute())
		show("page", page.Items)
		if !page.HasCursor() {
			break
		}
		next = next.Cursor(page.GetCursor())
	}
	show("last", must(list.Limit(1).Reverse(true).Execute()).Items)

	since := must(list.Since("").Execute()).GetSince()
	must(api.DeleteKey(ctx, "app/bin").Execute())
	show("changes", must(list.Since(since).Wait("5s").Execute()).Items)
}
