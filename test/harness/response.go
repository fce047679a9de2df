package harness

import (
	"cmp"
	"encoding/json"
	"io"
	"net/http"
	"strings"
)

// Response is an HTTP response whose body has been read in full.
type Response struct {
	Status int
	Header http.Header
	Body   string
}

// Code returns the error code in the body, such as "no_leader", or "" if there is none.
func (r Response) Code() string {
	var e struct{ Error string }
	_ = json.Unmarshal([]byte(r.Body), &e) // non-JSON bodies have no error code
	return e.Error
}

// Do sends a request and reads the entire response. Headers are given in the form "Name: value".
func Do(client *http.Client, method, url, body string, headers ...string) (Response, error) {
	req, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return Response{}, err
	}
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Add(name, value)
	}
	req.Host = cmp.Or(req.Header.Get("Host"), req.Host)

	resp, err := client.Do(req)
	if err != nil {
		return Response{}, err
	}
	defer resp.Body.Close()

	b, err := io.ReadAll(resp.Body)
	return Response{resp.StatusCode, resp.Header, string(b)}, err
}
