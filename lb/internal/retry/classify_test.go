package retry

import (
	"testing"

	"github.com/dengine/dengine/internal/protocol"
)

func TestRequestsAreClassifiedAsReadsOrWrites(t *testing.T) {
	t.Parallel()
	r := ReadPaths{"POST /search"}
	for request, want := range map[[2]string]Class{
		{"GET", "/"}:              Read,
		{"HEAD", "/x"}:            Read,
		{"OPTIONS", "*"}:          Read,
		{"POST", "/kv"}:           Write,
		{"POST", "/search"}:       Read,
		{"POST", "/search?a=b"}:   Read,
		{"POST", "/searching"}:    Write,
		{"PUT", "/search"}:        Write,
		{"POST", "/kv/get/"}:      Write,
		{"POST", "//kv/get"}:      Write,
		{"PUT", "/kv/get"}:        Write,
		{"PATCH", "/"}:            Write,
		{"DELETE", "/"}:           Write,
		{"PROPFIND", "/"}:         Write,
		{"POST", "/x?/kv/get"}:    Write,
		{"POST", "/kv%2Fget"}:     Write,
		{"POST", "/kv/../kv/get"}: Write,
	} {
		method, target := []byte(request[0]), []byte(request[1])
		if got := r.Classify(method, target, protocol.MatchEndpoint(method, target)); got != want {
			t.Errorf("Classify(%v) = %v, want %v", request, got, want)
		}
	}

	// POST /kv/get is a read on dengine nodes, but could be a write on any other service.
	for _, target := range []string{"/kv/get", "/kv/get?consistency=lease"} {
		a := protocol.MatchEndpoint([]byte("POST"), []byte(target))
		if got := r.Classify([]byte("POST"), []byte(target), a); got != Read {
			t.Errorf("Classify(POST %s) for a dengine node = %v, want read", target, got)
		}
		if got := r.Classify([]byte("POST"), []byte(target), protocol.EndpointNone); got != Write {
			t.Errorf("Classify(POST %s) for a non-dengine backend = %v, want write", target, got)
		}
	}
}
