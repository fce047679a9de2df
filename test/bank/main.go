// Command bank is a dengine-node with custom routes, for use in tests and benchmarks. The harness
// builds and runs it when Options.Bank is set.
//
// A branch is a key prefix, and each key under it is an account. Accounts with a zero balance are
// not stored, so transfers also create and delete keys. The balances in a branch always sum to
// zero.
package main

import (
	"crypto/sha1"
	"encoding/base64"
	"encoding/json"
	"flag"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/dengine/dengine/node"
)

func main() {
	delay := flag.Duration("handler-delay", 0, "how long the bank's handlers sleep between their reads and their commit")
	node.Main(func(n *node.Node) {
		n.HandleTx("GET /branches/{branch}", list)
		n.HandleTx("POST /branches/{branch}/transfer", write(transfer, *delay))
		n.HandleTx("POST /branches/{branch}/close", write(closeDebts, *delay))
		n.HandleTx("POST /swap/{key}", swap)
		n.Handle("GET /echo", http.HandlerFunc(echo))
	})
}

// A ledger gives a handler access to one branch and records the keys that it reads and writes. It
// also serves as the response body. An empty value represents a missing key.
type books struct {
	Saw    map[string]string `json:"saw"`
	SawAll bool              `json:"saw_all"` // Read covers the entire branch
	Wrote  map[string]string `json:"wrote,omitempty"`

	tx     *node.Tx
	branch string
}

func openBooks(tx *node.Tx, r *http.Request) *books {
	return &books{Saw: map[string]string{}, Wrote: map[string]string{}, tx: tx, branch: r.PathValue("branch")}
}

func (b *books) balance(key string) int {
	b.Saw[key], _ = b.tx.Get(key)
	return number(b.Saw[key])
}

func (b *books) readAll() {
	b.SawAll = true
	for key, value := range b.tx.Scan(b.branch, "") {
		b.Saw[key] = value
	}
}

func (b *books) set(key string, balance int) {
	if balance == 0 {
		b.Wrote[key] = ""
		b.tx.Delete(key)
		return
	}
	b.Wrote[key] = strconv.Itoa(balance)
	b.tx.Put(key, b.Wrote[key])
}

func (b *books) marshal() []byte {
	text, err := json.Marshal(b)
	if err != nil { // strings can always be marshalled
		panic(err)
	}
	return text
}

// parseInt parses a decimal integer, treating the empty string as 0.
func number(text string) int {
	n, _ := strconv.Atoi(text)
	return n
}

// listAccounts responds with all the accounts in a branch.
func list(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
	b := openBooks(tx, r)
	b.readAll()
	w.Write(b.marshal())
}

// updateHandler returns a handler that applies change to a branch. The handler stores its response
// under the key given by the "receipt" parameter, so that key's write count shows how many times
// the request was executed. If change returns false, the handler responds with 402 and the node
// must discard the receipt.
func write(change func(*books, *http.Request) bool, delay time.Duration) func(*node.Tx, http.ResponseWriter, *http.Request) {
	return func(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
		b := openBooks(tx, r)
		if !change(b, r) {
			w.WriteHeader(http.StatusPaymentRequired)
		}
		time.Sleep(delay)
		response := b.marshal()
		tx.Put(r.FormValue("receipt"), string(response))
		w.Write(response)
	}
}

// transfer moves "amount" from the "from" account to the "to" account. It fails if that would
// exceed the optional "credit" limit.
func transfer(b *books, r *http.Request) bool {
	from := b.branch + r.FormValue("from")
	to := b.branch + r.FormValue("to")
	amount := number(r.FormValue("amount"))

	left := b.balance(from) - amount
	exceedsCredit := r.FormValue("credit") != "" && -left > number(r.FormValue("credit"))
	if exceedsCredit || from == to {
		return false
	}

	b.set(from, left)
	b.set(to, b.balance(to)+amount)
	return true
}

// closeDebts closes all overdrawn accounts and charges their debts to the "to" account. It only
// reads the accounts through a scan, so it relies on conflict detection for ranges.
func closeDebts(b *books, r *http.Request) bool {
	to := b.branch + r.FormValue("to")
	b.readAll()

	left := number(b.Saw[to])
	for key, value := range b.Saw {
		if balance := number(value); balance < 0 && key != to {
			left += balance
			b.set(key, 0)
		}
	}
	b.set(to, left)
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

// echo completes a WebSocket handshake (RFC 6455, section 4.2.2) and then echoes the raw bytes that
// it receives.
func echo(w http.ResponseWriter, r *http.Request) {
	conn, in, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer conn.Close()

	accept := sha1.Sum([]byte(r.Header.Get("Sec-WebSocket-Key") + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
	io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
		"Sec-WebSocket-Accept: "+base64.StdEncoding.EncodeToString(accept[:])+"\r\n\r\n")
	io.Copy(conn, in)
}
