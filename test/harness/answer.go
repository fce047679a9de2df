package harness

import (
	"cmp"
	"encoding/json"
	"io"
	"net/http"
	"strings"
)

// Answer is an HTTP response with its whole body.
type Answer struct {
	Status int
	Header http.Header
	Body   string
}

// Code returns the error code in the body, such as "no_leader", or "" if there is none.
func (a Answer) Code() string {
	var e struct{ Error string }
	_ = json.Unmarshal([]byte(a.Body), &e) // without JSON there is no code
	return e.Error
}

// Ask sends a request and reads the response. Each header is "Name: value".
func Ask(client *http.Client, method, url, body string, headers ...string) (Answer, error) {
	req, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return Answer{}, err
	}
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Add(name, value)
	}
	req.Host = cmp.Or(req.Header.Get("Host"), req.Host)
	resp, err := client.Do(req)
	if err != nil {
		return Answer{}, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	return Answer{resp.StatusCode, resp.Header, string(b)}, err
}
