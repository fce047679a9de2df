package matrix

import (
	"net/http"
	"strings"
)

// A row is a kind of request.
type row struct {
	name   string
	traits trait
	// step sends the request and verifies the response. The client replaces {key} with a key of its
	// own and {n} with the number of the step; see client.expand.
	step step
}

// A trait is a property of a row that affects how it is run or which exceptions apply to it.
type trait int

const (
	reads    trait = 1 << iota
	writes         // each step writes {key} once
	deletes        // each step deletes one of the doomed keys
	slow           // a step takes half a second or more
	polls          // the request waits until the trial rings the bell
	txRoute        // served by HandleTx
	ordinary       // served by Handle
	streamed       // the handler's response is too large to be sent in one piece
	flushed        // the handler sends its headers before it uses the node
	follows        // the client keeps a stream open; see streams_test.go
	watches        // the stream is a watch; see watches_test.go
	busy           // the client hardly pauses
	failFast
)

func (r row) is(t trait) bool { return r.traits&t != 0 }

// Parts of request bodies.
const (
	increment   = `{"add":"{key}","by":1}`
	batchedAdd  = `{"idempotency_key":"{key}-{n}","then":[` + increment + `]}`
	batchedPut  = `{"idempotency_key":"{key}-{n}-put","put":"{key}/other","value":"x"}`
	batchedDrop = `{"idempotency_key":"{key}-{n}-delete","delete":"{key}/missing"}`
	batchOf3    = `{"writes":[` + batchedAdd + `,` + batchedPut + `,` + batchedDrop + `]}`
	threeKeys   = `{"keys":["list/0000","list/0001","list/0002"]}`
)

var rows = []row{
	// Reading one key.
	{"GET", reads, get(req("GET /kv/small"), asJSON(small))},
	{"GET 60 kB", reads, get(req("GET /kv/medium"), asJSON(medium))},
	{"GET 1 MB", reads | slow, get(req("GET /kv/large"), asJSON(large))},
	{"GET raw", reads, get(req("GET /kv/small?raw"), small)},
	{"GET raw 1 MB", reads | slow, get(req("GET /kv/large", "Accept: application/octet-stream"), large)},
	{"GET missing", reads, status(req("GET /kv/missing").wants(http.StatusNotFound))},
	{"GET unchanged", reads, status(req("GET /kv/small", "If-None-Match: {etag}").wants(http.StatusNotModified))},
	{"GET HTTP/1.0", reads, get(req("GET /kv/small").as(http10), asJSON(small))},
	{"GET 60 kB and close", reads, get(req("GET /kv/medium").as(closing), asJSON(medium))},
	{"GET pipelined", reads, pipelinedReads},
	{"HEAD", reads, status(req("HEAD /kv/small"))},
	{"HEAD 1 MB", reads, status(req("HEAD /kv/large"))},

	// Consistency levels.
	{"GET linearizable", reads, get(req("GET /kv/small?consistency=linearizable"), asJSON(small))},
	{"GET lease", reads, get(req("GET /kv/small?consistency=lease"), asJSON(small))},
	{"GET eventual", reads, get(req("GET /kv/small?consistency=eventual"), asJSON(small))},
	{"GET max_staleness", reads, get(req("GET /kv/small?consistency=eventual&max_staleness=500ms"), asJSON(small))},
	{"HEAD max_staleness", reads, status(req("HEAD /kv/small", "Dengine-Consistency: eventual", "Dengine-Max-Staleness: 500ms"))},
	{"read own write", writes, readOwnWrite(req("GET /kv/{key}?raw"))},
	{"read own write at its index", writes, readOwnWrite(req("GET /kv/{key}?raw&consistency=eventual", "Dengine-Min-Index: {last}"))},

	// Reading many keys.
	{"list", reads, list(req("GET /kv?prefix=list/&limit=3"), 0, 3)},
	{"list 1 MB", reads | slow, list(req("GET /kv?prefix=list/&limit=1000"), 0, 1000)},
	{"list from start", reads, list(req("GET /kv?prefix=list/&start=list/0998"), 998, 2)},
	{"list to end", reads, list(req("GET /kv?prefix=list/&end=list/0002"), 0, 2)},
	{"list in reverse", reads, list(req("GET /kv?prefix=list/&reverse&limit=1"), 999, 1)},
	{"list keys only", reads, status(req("GET /kv?prefix=list/&keys_only"))},
	{"count", reads, get(req("GET /kv?prefix=list/&count"), `{"count":1000}`)},
	{"list with cursor", reads, nextPage},
	{"list max_staleness", reads, list(req("GET /kv?prefix=list/&limit=3&consistency=eventual&max_staleness=500ms"), 0, 3)},
	{"HEAD list", reads, status(req("HEAD /kv?prefix=list/&limit=3"))},
	{"all changes, 100 kB", reads, list(req("GET /kv?prefix=list/00&since="), 0, 100)},
	{"changes since own write", writes, changesAfterWrite},
	{"get many", reads, list(req("POST /kv/get").with(threeKeys), 0, 3)},
	{"get many, 1 MB", reads | slow, list(req("POST /kv/get").with(allListKeys()), 0, 1000)},
	{"get many, partial", reads, list(req("POST /kv/get?partial").with(threeKeys), 0, 3)},
	{"get many, binary", reads, binaryPage(req("POST /kv/get?partial&large", sendsBinary).with(binaryKeys("list/0000", "large", "small")), small, listValue(0))},
	{"list, binary", reads, binaryPage(req("GET /kv?prefix=list/&limit=2", acceptsBinary), listValue(0), listValue(1))},
	{"get many, chunked", reads, list(req("POST /kv/get").with(threeKeys).as(chunked), 0, 3)},
	{"get many, max_staleness", reads, list(req("POST /kv/get?consistency=eventual&max_staleness=500ms").with(threeKeys), 0, 3)},

	// Long polls.
	{"poll that times out", reads, status(req("GET /kv/small?wait=500ms", "If-None-Match: {etag}").wants(http.StatusNotModified))},
	{"poll for a missing key", reads, status(req("GET /kv/missing?wait=500ms").wants(http.StatusNotFound))},
	{"poll a key", reads | polls, pollETag("GET /kv/bell?wait=25s")},
	{"poll with HEAD", reads | polls, pollETag("HEAD /kv/bell?wait=25s")},
	{"poll a list", reads | polls, pollETag("GET /kv?prefix=bell&wait=25s")},
	{"poll for changes", reads | polls, pollChanges},
	{"queue for a lock", slow, queueForLock},

	// Writing one key.
	{"PUT", writes, put(req("PUT /kv/{key}").with(small))},
	{"PUT 60 kB", writes, put(req("PUT /kv/{key}").with(medium))},
	{"PUT 1 MB", writes | slow, put(req("PUT /kv/{key}").with(large))},
	{"PUT with TTL", writes, put(req("PUT /kv/{key}?ttl=1h").with(small))},
	{"PUT chunked", writes, put(req("PUT /kv/{key}").with(small).as(chunked))},
	{"PUT 1 MB chunked", writes | slow, put(req("PUT /kv/{key}").with(large).as(chunked))},
	{"PUT with Expect", writes, put(req("PUT /kv/{key}").with(medium).as(expectContinue))},
	{"PUT HTTP/1.0", writes, put(req("PUT /kv/{key}").with(small).as(http10))},
	{"PUT pipelined", writes, pipelinedWrites},
	{"PUT If-Match", writes, compareAndSwap},
	{"PUT If-None-Match", 0, status(req("PUT /kv/{key}/{n}", "If-None-Match: *").with(small))},
	{"PUT that fails its condition", 0, status(req("PUT /kv/small", "If-None-Match: *").wants(http.StatusPreconditionFailed))},
	{"PUT with idempotency key", writes, put(req("PUT /kv/{key}", "Idempotency-Key: {key}-{n}").with(small))},
	{"PUT with a series", writes, put(req("PUT /kv/{key}", "Idempotency-Key: dengine-series:{key}:{n}").with(small))},
	{"PUT repeated", writes, twice(put, req("PUT /kv/{key}", "Idempotency-Key: {key}-{n}").with(small))},
	{"POST", writes, put(req("POST /kv", "Content-Type: application/json").with(`{"key":"{key}","value":"x"}`))},
	{"DELETE", deletes, deleteNext},
	{"DELETE missing", 0, status(req("DELETE /kv/missing"))},

	// Transactions and batches.
	{"counter", writes, txn(req("POST /kv/txn").with(`{"then":[` + increment + `]}`))},
	{"counter with idempotency key", writes, txn(req("POST /kv/txn", "Idempotency-Key: {key}-{n}").with(`{"then":[` + increment + `]}`))},
	{"transaction", writes, txn(req("POST /kv/txn").with(`{"if":[{"key":"{key}/{n}","exists":false}],"then":[` + increment +
		`,{"put":"{key}/{n}","value":"x","ttl":"1h"},{"delete":"{key}/missing"},{"delete_prefix":"{key}/none/"}]}`))},
	{"transaction, 100 kB response", writes, txn(req("POST /kv/txn").with(`{"then":[` + increment + deletions(4000) + `]}`))},
	{"lock", 0, lockAndUnlock},
	{"batch", writes, batch(req("POST /kv/batch").with(batchOf3))},
	{"batch, 60 kB", writes, batch(req("POST /kv/batch").with(strings.Replace(batchOf3, `"x"`, `"`+medium+`"`, 1)))},
	{"batch, binary", writes, binaryBatch("POST /kv/batch", medium)},
	{"batch, binary, failfast", writes | failFast, binaryBatch("POST /kv/batch?failfast", small)},
	{"batch, failfast", writes | failFast, batch(req("POST /kv/batch?failfast").with(batchOf3))},

	// Transactional routes; see test/bank.
	{"HandleTx GET", reads | txRoute, get(req("GET /tx/small"), small)},
	{"HandleTx GET 60 kB", reads | txRoute, get(req("GET /tx/medium"), medium)},
	{"HandleTx GET 1 MB", reads | txRoute | slow, get(req("GET /tx/large"), large)},
	{"HandleTx GET with middleware", reads | txRoute, get(req("GET /middleware/small"), small)},
	{"HandleTx HEAD", reads | txRoute, status(req("HEAD /tx/small"))},
	{"HandleTx POST", writes | txRoute, count(req("POST /tx/{key}"))},
	{"HandleTx POST, 60 kB response", writes | txRoute, count(req("POST /tx/{key}?pad=60000"))},
	{"HandleTx POST, 1 MB request", writes | txRoute | slow, count(req("POST /tx/{key}").with(large))},
	{"HandleTx POST chunked", writes | txRoute, count(req("POST /tx/{key}").with(small).as(chunked))},
	{"HandleTx POST with middleware", writes | txRoute, count(req("POST /middleware/{key}"))},
	{"HandleTx POST repeated", writes | txRoute, twice(count, req("POST /tx/{key}", "Idempotency-Key: {key}-{n}"))},

	// Ordinary routes.
	{"Handle GET", reads | ordinary, get(req("GET /plain/small"), small)},
	{"Handle GET, slow", reads | ordinary | slow, get(req("GET /plain/small?work=500ms"), small)},
	{"Handle HEAD", reads | ordinary, status(req("HEAD /plain/small"))},
	{"Handle GET 60 kB", reads | ordinary | streamed, get(req("GET /plain/medium?length"), medium)},
	{"Handle GET 1 MB", reads | ordinary | streamed | slow, get(req("GET /plain/large?length"), large)},
	{"Handle GET 1 MB chunked", reads | ordinary | streamed | slow, get(req("GET /plain/large"), large)},
	{"Handle GET flushed", reads | ordinary | flushed | slow, get(req("GET /plain/small?flush&work=300ms"), small)},
	{"Handle POST", writes | ordinary, count(req("POST /plain/{key}"))},
	{"Handle POST, slow", writes | ordinary | slow, count(req("POST /plain/{key}?work=500ms"))},
	{"Handle POST, 1 MB request", writes | ordinary | slow, count(req("POST /plain/{key}").with(large))},
	{"Handle POST, 1 MB response", writes | ordinary | streamed | slow, count(req("POST /plain/{key}?pad=1000000"))},

	// Streams. Only the balancer can end the detached ones.
	{"event stream", follows | ordinary, follow("GET /events/news", eventStream)},
	{"event stream, detached", follows | ordinary, follow("GET /events/news?detached", eventStream)},
	{"WebSocket", follows | ordinary, follow("GET /socket/news", webSocket)},
	{"WebSocket, detached", follows | ordinary, follow("GET /socket/news?detached", webSocket)},

	// Watches.
	{"write the watched keys", writes | busy, writeWatched},
	{"watch", follows | watches, plainWatch("GET /kv?prefix=watched/")},
	{"watch in pages", follows | watches, plainWatch("GET /kv?prefix=watched/&limit=1")},
	{"Mirror", follows | watches, checkMirror},
}
