package retry

import "testing"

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
		if got := r.Classify(method, target, MatchAPI(method, target)); got != want {
			t.Errorf("Classify(%v) = %v, want %v", request, got, want)
		}
	}

	// POST /kv/get is a read on dengine nodes, but could be a write on any other service.
	for _, target := range []string{"/kv/get", "/kv/get?consistency=lease"} {
		a := MatchAPI([]byte("POST"), []byte(target))
		if got := r.Classify([]byte("POST"), []byte(target), a); got != Read {
			t.Errorf("Classify(POST %s) for a dengine node = %v, want read", target, got)
		}
		if got := r.Classify([]byte("POST"), []byte(target), APINone); got != Write {
			t.Errorf("Classify(POST %s) for a non-dengine backend = %v, want write", target, got)
		}
	}
}

// A request that could be for an application route must not match the node API, or it might be
// given a sequence number or sent on a shared connection.
func TestCustomRoutesAreNotMistakenForBuiltInAPI(t *testing.T) {
	t.Parallel()
	for request, want := range map[[2]string]API{
		{"GET", "/kv/a"}:                      APIGet,
		{"HEAD", "/kv/a?consistency=lease"}:   APIGet,
		{"GET", "/kv/a/b//c"}:                 APIGet,
		{"GET", "/kv"}:                        APIScan,
		{"GET", "/kv?prefix=a"}:               APIScan,
		{"POST", "/kv"}:                       APIWrite,
		{"PUT", "/kv/a"}:                      APIWrite,
		{"PUT", "/kv/a?b=/../x"}:              APIWrite,
		{"PUT", "/kv/.a..b/..c/...%2e/100%"}:  APIWrite,
		{"DELETE", "/kv/%2e%2ea"}:             APIWrite,
		{"PUT", "/kv/get"}:                    APIWrite,
		{"POST", "/kv/get?consistency=lease"}: APIGetMany,
		{"PUT", "/kv/../incr/a"}:              APIWrite, // applications cannot have routes under /kv
		{"POST", "/kv/txn"}:                   APIWrite,
		{"POST", "/dengine/session"}:          APIInternal,

		{"POST", "/"}:       APINone,
		{"POST", "/incr/a"}: APINone,
		{"PUT", "/kvs/a"}:   APINone,
		{"PUT", "/%6bv/a"}:  APINone, // nodes do not unescape the path before the key
		{"PUT", "//kv/a"}:   APINone,
		{"PUT", "/x?/kv/a"}: APINone,
		{"PUT", "/kv%2fa"}:  APINone,
		{"PUT", "/KV/a"}:    APINone,
		{"PATCH", "/kv/a"}:  APINone,
		{"POST", "/kv/a"}:   APINone,
		{"PUT", "/kv"}:      APINone,
	} {
		if got := MatchAPI([]byte(request[0]), []byte(request[1])); got != want {
			t.Errorf("MatchAPI(%v) = %d, want %d", request, got, want)
		}
	}
}
