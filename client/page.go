package client

import (
	"context"
	"encoding/json"
	"time"

	"github.com/dengine/dengine/internal/protocol/kvbinary"
)

// A page is the response to a read of several keys.
type page struct {
	kvbinary.Header
	items []pageItem
}

// A pageItem is an element of a page. Its ETag is 0 if the key does not exist.
type pageItem kvbinary.Item[string]

func (p pageItem) item() Item { return Item{Key: p.Key, Value: p.Value, ETag: p.ETag} }

// expiringItem is like item but also sets Expires, given when p was received.
func (p pageItem) expiringItem(received time.Time) Item {
	it := p.item()
	if p.TTL != 0 {
		it.Expires = received.Add(p.TTL)
	}
	return it
}

// fetchPage is like send for a request whose response is a page.
//
// It asks for the binary form, but the server may ignore that. Commands such as "dengine-node kv" are
// upgraded with their node, and so before the rest of the cluster.
func (c *Client) fetchPage(ctx context.Context, r request) (*page, error) {
	r.wantsPage = true
	resp, err := c.send(ctx, r)
	if err != nil {
		return nil, err
	}
	return decodePage(resp)
}

// decodePage returns the page in a successful response.
func decodePage(resp response) (*page, error) {
	if resp.page != nil {
		return resp.page, nil
	}

	var body struct {
		Items         []jsonItem
		Cursor, Since string
		More          bool
	}
	if err := json.Unmarshal(resp.body, &body); err != nil {
		return nil, unexpectedResponse("no JSON")
	}
	if body.Items == nil {
		return nil, unexpectedResponse("no items")
	}

	p := &page{Header: kvbinary.Header{Cursor: body.Cursor, Since: body.Since, More: body.More}}
	for _, it := range body.Items {
		p.items = append(p.items, it.decode())
	}
	return p, nil
}

// jsonItem is the JSON form of an item or a failed check.
type jsonItem struct {
	Key, Value, ETag, TTL string
	KeyBytes              []byte `json:"key_base64"`
	ValueBytes            []byte `json:"value_base64"`
	Queued                bool
}

func (j jsonItem) decode() pageItem {
	it := pageItem{Key: j.Key + string(j.KeyBytes), Value: j.Value + string(j.ValueBytes), ETag: parseETag(j.ETag), Queued: j.Queued}
	if ttl, err := time.ParseDuration(j.TTL); err == nil {
		it.TTL = max(ttl, 1) // it is rounded, possibly to zero
	}
	return it
}
