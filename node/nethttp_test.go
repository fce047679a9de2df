package node_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

// A probeHandler is an HTTP handler that returns what it observed, such as write errors.
type probeHandler func(w http.ResponseWriter, r *http.Request) (seen any)

// writeChunks returns a handler that sets the status and headers, then writes chunks of the given
// sizes. A size of 0 flushes instead.
func writeChunks(status int, header http.Header, sizes ...int) probeHandler {
	return func(w http.ResponseWriter, r *http.Request) any {
		maps.Copy(w.Header(), header)
		w.WriteHeader(status)
		w.Header().Set("Too-Late", "1")
		w.Header().Set("Content-Length", "1")

		var results []any
		for _, size := range sizes {
			if size == 0 {
				results = append(results, http.NewResponseController(w).Flush())
				if r.Method == http.MethodHead || status != 200 {
					break // a node ends the response here, which is a documented difference
				}
				continue
			}
			n, err := io.WriteString(w, strings.Repeat("x", size))
			results = append(results, n, err)
		}
		return results
	}
}

// probeHandlers returns the handlers to run on both servers, keyed by path.
func probeHandlers() map[string]probeHandler {
	handlers := map[string]probeHandler{
		"/empty":   func(http.ResponseWriter, *http.Request) any { return nil },
		"/no-type": writeChunks(200, http.Header{"Content-Type": nil}, 5),
		"/encoded": writeChunks(200, http.Header{"Content-Encoding": {"gzip", "br"}}, 5),
		"/headers": writeChunks(418, http.Header{
			"Set-Cookie": {"a=1", "a=2"}, "Empty": {""}, "Split": {"a\r\nB: c"}, "Server": {"mine"},
		}, 5),
		"/close":         writeChunks(200, http.Header{"Connection": {"close"}}, 5),
		"/close-flushed": writeChunks(200, http.Header{"Connection": {"close"}}, 5, 0),
		"/not-modified":  writeChunks(304, http.Header{"Content-Type": {"a/b"}, "Etag": {`"1"`}}),
		"/file": func(w http.ResponseWriter, r *http.Request) any {
			http.ServeContent(w, r, "a.txt", time.Time{}, strings.NewReader(strings.Repeat("x", 500_000)))
			return nil
		},
		"/redirect": func(w http.ResponseWriter, r *http.Request) any {
			http.Redirect(w, r, "elsewhere", http.StatusFound)
			return nil
		},
		"/hints": func(w http.ResponseWriter, _ *http.Request) any {
			w.Header().Set("Link", "</a>")
			w.WriteHeader(http.StatusEarlyHints)
			_, err := io.WriteString(w, "page")
			return err
		},
		"/abort": func(w http.ResponseWriter, r *http.Request) any {
			writeChunks(200, nil, 5, 0)(w, r)
			panic(http.ErrAbortHandler)
		},
		"/request": func(_ http.ResponseWriter, r *http.Request) any {
			body, err := io.ReadAll(r.Body)
			_, hasAddr := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
			return []any{r.Method, r.URL, r.RequestURI, r.Proto, r.ProtoMinor, r.Host, r.Header, r.Close, r.Pattern,
				r.ContentLength, r.TransferEncoding, r.Body == http.NoBody, string(body), err, hasAddr}
		},
		"/closed-body": func(_ http.ResponseWriter, r *http.Request) any {
			r.Body.Close()
			_, err := r.Body.Read(make([]byte, 1))
			return err
		},
		"/moved-deadline": func(w http.ResponseWriter, r *http.Request) any {
			rc := http.NewResponseController(w)
			return []any{
				rc.SetWriteDeadline(time.Unix(1, 0)),
				rc.SetWriteDeadline(time.Time{}),
				writeChunks(200, nil, 5, 0)(w, r),
			}
		},
	}

	for _, status := range []int{200, 204, 304} {
		for _, length := range []string{"", "0", "10", "40000"} {
			for _, sizes := range [][]int{
				{}, {10}, {5, 6, 5}, {10, 1}, {5, 0, 5}, {10, 0, 1}, {40_000}, {20_000, 20_000, 1}, {30_000, 30_000},
			} {
				header := http.Header{}
				if length != "" {
					header.Set("Content-Length", length)
				}
				path := fmt.Sprintf("/%d/length=%s/writes=%v", status, length, sizes)
				handlers[strings.ReplaceAll(path, " ", ",")] = writeChunks(status, header, sizes...)
			}
		}
	}
	return handlers
}

// startBothServers serves the handlers from a net/http server and from a node, and returns the two
// addresses in that order. Each handler's result is sent on seen.
func startBothServers(t *testing.T, handlers map[string]probeHandler) (addrs [2]string, seen chan string) {
	t.Helper()
	seen = make(chan string, 1)
	mux := http.NewServeMux()
	for path, h := range handlers {
		mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
			var result any
			defer func() { seen <- fmt.Sprint(result) }()
			result = h(w, r)
		})
	}

	reference := httptest.NewUnstartedServer(mux)
	reference.Config.ErrorLog = zap.NewStdLog(zap.NewNop())
	reference.Start()
	t.Cleanup(reference.Close)

	_, url := startNode(t, node.Config{}, func(n *node.Node) { n.Handle("/", mux) })
	return [2]string{reference.Listener.Addr().String(), strings.TrimPrefix(url, "http://")}, seen
}

// sendRaw connects to addr and writes request verbatim.
func sendRaw(t *testing.T, addr, request string) (net.Conn, *bufio.Reader) {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })

	_ = c.SetDeadline(time.Now().Add(harness.WaitTimeout))
	io.WriteString(c, request)
	return c, bufio.NewReader(c)
}

// describeResponse reads a response and summarises the parts that a client can rely on. It ignores
// the framing and any Content-Length that the server added, since those are up to the server.
func describeResponse(in *bufio.Reader, method string, hasLength bool) string {
	resp, err := http.ReadResponse(in, &http.Request{Method: method})
	if err != nil {
		return err.Error()
	}

	for name := range resp.Header {
		if name == "Date" || name == "Connection" || strings.HasPrefix(name, "Dengine-") || (name == "Content-Length" && !hasLength) {
			delete(resp.Header, name)
		}
	}
	if codings := resp.Header["Content-Encoding"]; codings != nil {
		resp.Header.Set("Content-Encoding", strings.Join(codings, ", "))
	}

	if resp.StatusCode < 200 {
		return fmt.Sprint(resp.StatusCode, resp.Header, describeResponse(in, method, hasLength))
	}
	n, err := io.Copy(io.Discard, resp.Body)
	return fmt.Sprint(resp.StatusCode, resp.Header, n, err, resp.Close)
}

// Neither a handler nor its client should be able to tell a node from net/http, apart from the
// differences listed on Node.Handle.
func TestNodeRunsHandlersLikeStandardHTTPServer(t *testing.T) {
	t.Parallel()
	handlers := probeHandlers()
	addrs, seen := startBothServers(t, handlers)

	for path := range handlers {
		for _, request := range []string{
			"GET %s?a=%%20 HTTP/1.1\r\nHost: x\r\na: 1\r\nA: 2\r\n\r\n",
			"HEAD %s HTTP/1.1\r\nHost: x\r\n\r\n",
			"GET %s HTTP/1.0\r\nRange: bytes=1-2\r\n\r\n",
			"POST %s HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n",
		} {
			if (path == "/hints" || path == "/abort") && strings.Contains(request, "HTTP/1.0") {
				continue // a documented difference
			}

			request = fmt.Sprintf(request, path)
			method, _, _ := strings.Cut(request, " ")
			hasLength := path == "/file" || (strings.HasPrefix(path, "/200/length=") && !strings.Contains(path, "=/"))
			var results [2]string
			for i, addr := range addrs {
				c, in := sendRaw(t, addr, request)
				results[i] = describeResponse(in, method, hasLength) + "; the handler saw " + <-seen
				c.Close()
			}

			if results[0] != results[1] {
				t.Errorf("results differ for request %q:\nnet/http: %s\nnode:     %s", request, results[0], results[1])
			}
		}
	}
}

// Full duplex, deadlines, hijacking and CloseNotify work as they do in net/http.
func TestHandlersCanUseHTTPResponseController(t *testing.T) {
	t.Parallel()
	addrs, seen := startBothServers(t, map[string]probeHandler{
		"/echo": func(w http.ResponseWriter, r *http.Request) any {
			rc := http.NewResponseController(w)
			err := rc.EnableFullDuplex()
			for lines := bufio.NewScanner(r.Body); lines.Scan(); {
				fmt.Fprintln(w, lines.Text())
				err = errors.Join(err, rc.Flush())
			}
			return err
		},
		"/read-deadline": func(w http.ResponseWriter, r *http.Request) any {
			_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(10 * time.Millisecond))
			start := time.Now()
			_, err := io.ReadAll(r.Body)
			return errors.Is(err, os.ErrDeadlineExceeded) && time.Since(start) < 25*time.Second
		},
		"/write-deadline": func(w http.ResponseWriter, _ *http.Request) any {
			_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(10 * time.Millisecond))
			_, err := w.Write(make([]byte, 64<<20))
			return errors.Is(err, os.ErrDeadlineExceeded)
		},
		"/switch": func(w http.ResponseWriter, _ *http.Request) any {
			w.Header().Set("Upgrade", "echo")
			w.WriteHeader(http.StatusSwitchingProtocols)
			tt, buffered, err := http.NewResponseController(w).Hijack()
			if err == nil {
				defer tt.Close()
				_, err = io.CopyN(tt, buffered, 5)
			}
			return err
		},
		"/notify": func(w http.ResponseWriter, _ *http.Request) any {
			closed := w.(interface{ CloseNotify() <-chan bool }).CloseNotify()
			fmt.Fprintln(w, "waiting")
			w.(http.Flusher).Flush()
			return <-closed
		},
	})

	const chunked = " HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
	const plain = " HTTP/1.1\r\nHost: x\r\n\r\n"
	for _, addr := range addrs {
		for _, tt := range []struct {
			script []string // alternates between data to send and a line to wait for
			want   string
		}{
			{[]string{"POST /echo" + chunked + "2\r\na\n\r\n", "a", "2\r\nb\n\r\n", "b", "0\r\n\r\n", "0"}, "<nil>"},
			{[]string{"POST /read-deadline" + chunked, "HTTP/1.1 200 OK"}, "true"},
			{[]string{"GET /switch" + plain, "Upgrade: echo", "ping\n", "ping"}, "<nil>"},
			{[]string{"GET /notify" + plain, "waiting"}, "true"},
		} {
			conn, in := sendRaw(t, addr, "")
			lines := bufio.NewScanner(in)
			for i := 0; i < len(tt.script); i += 2 {
				io.WriteString(conn, tt.script[i])
				for lines.Text() != tt.script[i+1] {
					if !lines.Scan() {
						t.Fatalf("server %s, request %q: never received line %q: %v", addr, tt.script[0], tt.script[i+1], lines.Err())
					}
				}
			}

			conn.Close()
			if got := <-seen; got != tt.want {
				t.Errorf("server %s, request %q: the handler saw %s, want %s", addr, tt.script[0], got, tt.want)
			}
		}

		sendRaw(t, addr, "GET /write-deadline"+plain)
		if got := <-seen; got != "true" {
			t.Errorf("%s: write to a stalled client did not fail with ErrDeadlineExceeded", addr)
		}
	}
}

// A transactional route also honours the handler's Content-Length. Nothing is committed if the body
// does not match it.
func TestTransactionFailsIfResponseHasWrongContentLength(t *testing.T) {
	t.Parallel()
	_, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("/{text}", func(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPost {
				tx.Put("text", r.PathValue("text"))
			}
			stored, _ := tx.Get("text")
			w.Header().Set("Stored", stored)
			w.Header().Set("Content-Length", "3")
			io.WriteString(w, r.PathValue("text"))
		})
	})

	for text, want := range map[string]int{"abc": 200, "ab": 500, "abcd": 500} {
		wantStatus(t, fmt.Sprintf("handler writing %q", text), send(t, "POST", url+"/"+text), want)
	}

	head := send(t, "HEAD", url+"/a")
	wantHeader(t, "HEAD", head, "Content-Length", "3")
	wantHeader(t, "HEAD", head, "Stored", "abc")
}

func TestUploadedFilesAreRemovedAfterHandlerReturns(t *testing.T) {
	t.Parallel()
	reportPath := func(w http.ResponseWriter, r *http.Request) {
		if err := r.ParseMultipartForm(0); err != nil { // keep no file in memory
			t.Error(err)
			return
		}
		file, _, err := r.FormFile("photo")
		if err != nil {
			t.Error(err)
			return
		}
		defer file.Close()
		io.WriteString(w, file.(*os.File).Name())
	}
	_, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.Handle("/plain", http.HandlerFunc(reportPath))
		n.HandleTx("/tx", func(_ *node.Tx, w http.ResponseWriter, r *http.Request) { reportPath(w, r) })
	})

	const form = "--b\r\nContent-Disposition: form-data; name=photo; filename=a.jpg\r\n\r\npixels\r\n--b--\r\n"
	for _, route := range []string{"/plain", "/tx"} {
		resp, err := harness.Do(http.DefaultClient, "POST", url+route, form, "Content-Type: multipart/form-data; boundary=b")
		if err != nil {
			t.Fatal(err)
		}
		wantStatus(t, route, resp, http.StatusOK)

		if _, err := os.Stat(resp.Body); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s: os.Stat(%q) = %v, want the file to be gone", route, resp.Body, err)
		}
	}
}

// The request body limit for ordinary routes must match docs/guides/go-service.md.
func TestNodeLimitsRequestBodySize(t *testing.T) {
	t.Parallel()
	_, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.Handle("/", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, err := io.Copy(io.Discard, r.Body)
			if tooLarge, ok := errors.AsType[*http.MaxBytesError](err); ok {
				fmt.Fprintf(w, "%.1f MB", float64(tooLarge.Limit)/1e6)
			}
		}))
	})

	request := "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n700000\r\n" + strings.Repeat("x", 7<<20)
	_, in := sendRaw(t, strings.TrimPrefix(url, "http://"), request)
	if got, _ := io.ReadAll(in); !strings.HasSuffix(string(got), "\r\n\r\n6.3 MB") {
		t.Errorf("response = %q, want it to report a limit of 6.3 MB", got)
	}
}
