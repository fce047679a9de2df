// Command bank is a dengine-node with custom routes, for use in tests and benchmarks. The harness
// builds and runs it when Options.Bank is set.
//
// A branch is a key prefix, and each key under it is an account. Accounts with a zero balance are
// not stored, so transfers also create and delete keys. The balances in a branch always sum to
// zero.
package main

import (
	"bufio"
	"context"
	"crypto/sha1"
	"encoding/base64"
	"encoding/json"
	"flag"
	"io"
	"maps"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/dengine/dengine/node"
)

func main() {
	delay := flag.Duration("handler-delay", 0, "how long the bank's handlers sleep between their reads and their commit")
	sendBuffer := flag.Int("send-buffer", 0, "size of each accepted connection's send buffer; if 0, the kernel decides")
	node.Main(func(n *node.Node) {
		n.HandleTx("GET /branches/{branch}", listAccounts)
		n.HandleTx("POST /branches/{branch}/transfer", updateHandler(transfer, *delay))
		n.HandleTx("POST /branches/{branch}/close", updateHandler(closeDebts, *delay))
		n.HandleTx("POST /swap/{key}", swap)
		n.Handle("GET /echo", http.HandlerFunc(echo))
		addCounterRoutes(n)
		addStreamRoutes(n)
		if *sendBuffer > 0 {
			n.Go(func(ctx context.Context) error {
				// View returns only once the node has opened its ports and joined the cluster.
				if err := n.View(ctx, func(*node.Tx) error { return nil }); err != nil {
					return err
				}
				return limitSendBuffers(*sendBuffer)
			})
		}
	})
}

// A ledger gives a handler access to one branch and records the keys that it reads and writes. It
// also serves as the response body. An empty value represents a missing key.
type ledger struct {
	Read    map[string]string `json:"saw"`
	ReadAll bool              `json:"saw_all"` // Read covers the entire branch
	Written map[string]string `json:"wrote,omitempty"`

	tx     *node.Tx
	branch string
}

func newLedger(tx *node.Tx, r *http.Request) *ledger {
	return &ledger{Read: map[string]string{}, Written: map[string]string{}, tx: tx, branch: r.PathValue("branch")}
}

func (l *ledger) balance(key string) int {
	l.Read[key], _ = l.tx.Get(key)
	return parseInt(l.Read[key])
}

func (l *ledger) readAll() {
	l.ReadAll = true
	maps.Insert(l.Read, l.tx.Scan(l.branch, ""))
}

func (l *ledger) set(key string, balance int) {
	if balance == 0 {
		l.Written[key] = ""
		l.tx.Delete(key)
		return
	}
	l.Written[key] = strconv.Itoa(balance)
	l.tx.Put(key, l.Written[key])
}

func (l *ledger) marshal() []byte {
	text, err := json.Marshal(l)
	if err != nil { // strings can always be marshalled
		panic(err)
	}
	return text
}

// parseInt parses a decimal integer, treating the empty string as 0.
func parseInt(text string) int {
	n, _ := strconv.Atoi(text)
	return n
}

// listAccounts responds with all the accounts in a branch.
func listAccounts(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
	l := newLedger(tx, r)
	l.readAll()
	w.Write(l.marshal())
}

// updateHandler returns a handler that applies change to a branch. The handler stores its response
// under the key given by the "receipt" parameter, so that key's write count shows how many times
// the request was executed. If change returns false, the handler responds with 402 and the node
// must discard the receipt.
func updateHandler(change func(*ledger, *http.Request) bool, delay time.Duration) func(*node.Tx, http.ResponseWriter, *http.Request) {
	return func(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
		l := newLedger(tx, r)
		if !change(l, r) {
			w.WriteHeader(http.StatusPaymentRequired)
		}
		time.Sleep(delay)
		response := l.marshal()
		tx.Put(r.FormValue("receipt"), string(response))
		w.Write(response)
	}
}

// transfer moves "amount" from the "from" account to the "to" account. It fails if that would
// exceed the optional "credit" limit.
func transfer(l *ledger, r *http.Request) bool {
	from := l.branch + r.FormValue("from")
	to := l.branch + r.FormValue("to")
	amount := parseInt(r.FormValue("amount"))

	remaining := l.balance(from) - amount
	exceedsCredit := r.FormValue("credit") != "" && -remaining > parseInt(r.FormValue("credit"))
	if exceedsCredit || from == to {
		return false
	}

	l.set(from, remaining)
	l.set(to, l.balance(to)+amount)
	return true
}

// closeDebts closes all overdrawn accounts and charges their debts to the "to" account. It only
// reads the accounts through a scan, so it relies on conflict detection for ranges.
func closeDebts(l *ledger, r *http.Request) bool {
	to := l.branch + r.FormValue("to")
	l.readAll()

	remaining := parseInt(l.Read[to])
	for key, value := range l.Read {
		if balance := parseInt(value); balance < 0 && key != to {
			remaining += balance
			l.set(key, 0)
		}
	}
	l.set(to, remaining)
	return true
}

// swap sets a key to the request body and responds with the length of the old value. It is a
// minimal read-modify-write route.
func swap(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
	value, _ := io.ReadAll(r.Body) // already buffered by the node
	old, _ := tx.Get(r.PathValue("key"))
	tx.Put(r.PathValue("key"), string(value))
	io.WriteString(w, strconv.Itoa(len(old)))
}

// echo opens a WebSocket and echoes the raw bytes that it receives.
func echo(w http.ResponseWriter, r *http.Request) {
	conn, in, err := acceptWebSocket(w, r)
	if err != nil {
		return
	}
	defer conn.Close()
	io.Copy(conn, in)
}

// acceptWebSocket completes a WebSocket handshake (RFC 6455, section 4.2.2).
func acceptWebSocket(w http.ResponseWriter, r *http.Request) (net.Conn, *bufio.ReadWriter, error) {
	conn, in, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return nil, nil, err
	}

	accept := sha1.Sum([]byte(r.Header.Get("Sec-WebSocket-Key") + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
	io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
		"Sec-WebSocket-Accept: "+base64.StdEncoding.EncodeToString(accept[:])+"\r\n\r\n")
	return conn, in, nil
}
