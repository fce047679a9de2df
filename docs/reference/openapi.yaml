openapi: 3.1.0

info:
  title: dengine
  version: 0.5.0
  summary: A replicated key-value store
  description: |
    Point your client at the balancer, `dengine-lb`. It holds and retries requests while the cluster
    elects a leader, so the client needs no failover logic. If you retry a write yourself, for
    example because the balancer restarted, send the same `Idempotency-Key` with every attempt.

    Keys and values are byte strings. In JSON, one that is not UTF-8 goes in a field whose name ends
    in `_base64`. Unknown query parameters, JSON fields and `Dengine-` headers are rejected with 400.
    Later versions may add fields to responses, and new error codes.

    The manual explains the API with examples in api.md, and lists every error code in errors.md.
  license:
    name: Apache 2.0
    identifier: Apache-2.0

servers:
  - url: http://localhost:8080
    description: The balancer of a cluster on this machine

security:
  - token: []
  - {} # a cluster without a tokens file

paths:
  /kv/{key}:
    description: Also serves the keys `get`, `txn` and `batch`, whose paths are special only for POST.
    parameters:
      - $ref: "#/components/parameters/Key"

    get:
      operationId: getKey
      summary: Read a key, or wait for it to change
      parameters:
        - $ref: "#/components/parameters/Raw"
        - $ref: "#/components/parameters/Wait"
        - $ref: "#/components/parameters/Queue"
        - $ref: "#/components/parameters/ReadIfMatch"
        - $ref: "#/components/parameters/ReadIfNoneMatch"
        - $ref: "#/components/parameters/Consistency"
        - $ref: "#/components/parameters/MaxStaleness"
        - $ref: "#/components/parameters/ConsistencyHeader"
        - $ref: "#/components/parameters/MaxStalenessHeader"
        - $ref: "#/components/parameters/MinIndex"
      responses:
        "200":
          description: The value. It is sent as is if you pass `raw`, or if `Accept` prefers `application/octet-stream` to JSON.
          headers:
            Etag: {$ref: "#/components/headers/ETag"}
            Dengine-Writes: {$ref: "#/components/headers/Dengine-Writes"}
            Dengine-TTL: {$ref: "#/components/headers/Dengine-TTL"}
            Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
            Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
            X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Value"}
            application/octet-stream:
              schema: {type: string, format: binary}
        "304": {$ref: "#/components/responses/NotModified"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/KeyNotFound"}
        "412": {$ref: "#/components/responses/PreconditionFailed"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "503": {$ref: "#/components/responses/Unavailable"}
        default: {$ref: "#/components/responses/OtherError"}

    head:
      operationId: headKey
      summary: Read a key's headers without its value
      parameters:
        - $ref: "#/components/parameters/Raw"
        - $ref: "#/components/parameters/Wait"
        - $ref: "#/components/parameters/Queue"
        - $ref: "#/components/parameters/ReadIfMatch"
        - $ref: "#/components/parameters/ReadIfNoneMatch"
        - $ref: "#/components/parameters/Consistency"
        - $ref: "#/components/parameters/MaxStaleness"
        - $ref: "#/components/parameters/ConsistencyHeader"
        - $ref: "#/components/parameters/MaxStalenessHeader"
        - $ref: "#/components/parameters/MinIndex"
      responses:
        "200":
          description: The key exists.
          headers:
            Etag: {$ref: "#/components/headers/ETag"}
            Dengine-Writes: {$ref: "#/components/headers/Dengine-Writes"}
            Dengine-TTL: {$ref: "#/components/headers/Dengine-TTL"}
            Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
            Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
            X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
        "304": {$ref: "#/components/responses/NotModified"}
        "404": {$ref: "#/components/responses/HeadError"}
        default: {$ref: "#/components/responses/HeadError"}

    put:
      operationId: putKey
      summary: Write a key, with the body as its value
      description: The body is stored as is, whatever its type. If your client encodes every body as JSON, use `POST /kv`.
      parameters:
        - $ref: "#/components/parameters/TTL"
        - $ref: "#/components/parameters/WriteIfMatch"
        - $ref: "#/components/parameters/WriteIfNoneMatch"
        - $ref: "#/components/parameters/IdempotencyKey"
      requestBody:
        description: The value, of up to `max-value-bytes` (1 MiB by default).
        content:
          application/octet-stream:
            schema: {type: string, format: binary}
      responses:
        "200": {$ref: "#/components/responses/Written"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "412": {$ref: "#/components/responses/PreconditionFailed"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "422": {$ref: "#/components/responses/IdempotencyKeyReused"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "507": {$ref: "#/components/responses/QuotaExceeded"}
        default: {$ref: "#/components/responses/OtherError"}

    delete:
      operationId: deleteKey
      summary: Delete a key
      description: Deleting a missing key also succeeds.
      parameters:
        - $ref: "#/components/parameters/WriteIfMatch"
        - $ref: "#/components/parameters/WriteIfNoneMatch"
        - $ref: "#/components/parameters/IdempotencyKey"
      responses:
        "200": {$ref: "#/components/responses/Written"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "412": {$ref: "#/components/responses/PreconditionFailed"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "422": {$ref: "#/components/responses/IdempotencyKeyReused"}
        "503": {$ref: "#/components/responses/Unavailable"}
        default: {$ref: "#/components/responses/OtherError"}

  /kv:
    get:
      operationId: listKeys
      summary: List or count keys, or read what has changed
      description: |
        Lists keys in byte order from a single consistent state. Your token needs read permission for
        one prefix that covers the whole range.

        To follow a prefix, start with an empty `since`, apply each page to your copy, and ask again
        with the returned `since` and a `wait`. Whenever `more` is false, your copy matches a
        consistent state of the cluster.

        With `Accept: text/event-stream`, the response stays open, and each page of changes is the data
        of a server-sent event. Generated clients wait for the end of a response, so that form is left
        out here; see "Watching a prefix" in api.md.
      parameters:
        - $ref: "#/components/parameters/Prefix"
        - $ref: "#/components/parameters/Start"
        - $ref: "#/components/parameters/End"
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
        - $ref: "#/components/parameters/Reverse"
        - $ref: "#/components/parameters/KeysOnly"
        - $ref: "#/components/parameters/Count"
        - $ref: "#/components/parameters/Since"
        - $ref: "#/components/parameters/Wait"
        - $ref: "#/components/parameters/ReadIfMatch"
        - $ref: "#/components/parameters/ReadIfNoneMatch"
        - $ref: "#/components/parameters/Consistency"
        - $ref: "#/components/parameters/MaxStaleness"
        - $ref: "#/components/parameters/ConsistencyHeader"
        - $ref: "#/components/parameters/MaxStalenessHeader"
        - $ref: "#/components/parameters/MinIndex"
      responses:
        "200":
          description: A page of keys or changes, of at most 4 MiB, or a count.
          headers:
            Etag: {$ref: "#/components/headers/ETag"}
            Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
            Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
            X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Page"}
        "304": {$ref: "#/components/responses/NotModified"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "410": {$ref: "#/components/responses/TooOld"}
        "412": {$ref: "#/components/responses/PreconditionFailed"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "503": {$ref: "#/components/responses/Unavailable"}
        default: {$ref: "#/components/responses/OtherError"}

    head:
      operationId: headKeys
      summary: Read a list's headers without its keys
      parameters:
        - $ref: "#/components/parameters/Prefix"
        - $ref: "#/components/parameters/Start"
        - $ref: "#/components/parameters/End"
        - $ref: "#/components/parameters/Limit"
        - $ref: "#/components/parameters/Cursor"
        - $ref: "#/components/parameters/Reverse"
        - $ref: "#/components/parameters/KeysOnly"
        - $ref: "#/components/parameters/Count"
        - $ref: "#/components/parameters/Since"
        - $ref: "#/components/parameters/Wait"
        - $ref: "#/components/parameters/ReadIfMatch"
        - $ref: "#/components/parameters/ReadIfNoneMatch"
        - $ref: "#/components/parameters/Consistency"
        - $ref: "#/components/parameters/MaxStaleness"
        - $ref: "#/components/parameters/ConsistencyHeader"
        - $ref: "#/components/parameters/MaxStalenessHeader"
        - $ref: "#/components/parameters/MinIndex"
      responses:
        "200":
          description: The headers that GET would return.
          headers:
            Etag: {$ref: "#/components/headers/ETag"}
            Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
            Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
            X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
        "304": {$ref: "#/components/responses/NotModified"}
        default: {$ref: "#/components/responses/HeadError"}

    post:
      operationId: writeKey
      summary: Write a key, given as JSON
      parameters:
        - $ref: "#/components/parameters/WriteIfMatch"
        - $ref: "#/components/parameters/WriteIfNoneMatch"
        - $ref: "#/components/parameters/IdempotencyKey"
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/KeyValue"}
      responses:
        "200": {$ref: "#/components/responses/Written"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "412": {$ref: "#/components/responses/PreconditionFailed"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "415": {$ref: "#/components/responses/NotJSON"}
        "422": {$ref: "#/components/responses/IdempotencyKeyReused"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "507": {$ref: "#/components/responses/QuotaExceeded"}
        default: {$ref: "#/components/responses/OtherError"}

  /kv/get:
    post:
      operationId: getKeys
      summary: Read several keys from one consistent state
      description: There is also a binary form, `application/vnd.dengine.kv`, which docs/reference/api.md specifies.
      parameters:
        - $ref: "#/components/parameters/Partial"
        - $ref: "#/components/parameters/Consistency"
        - $ref: "#/components/parameters/MaxStaleness"
        - $ref: "#/components/parameters/ConsistencyHeader"
        - $ref: "#/components/parameters/MaxStalenessHeader"
        - $ref: "#/components/parameters/MinIndex"
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/Keys"}
      responses:
        "200":
          description: One item for each distinct key, in the order requested, with `keys` before `keys_base64`.
          headers:
            Dengine-Operations: {$ref: "#/components/headers/Dengine-Operations"}
            Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
            Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
            X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Items"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "415": {$ref: "#/components/responses/NotJSON"}
        "503": {$ref: "#/components/responses/Unavailable"}
        default: {$ref: "#/components/responses/OtherError"}

  /kv/txn:
    post:
      operationId: runTransaction
      summary: Check and write several keys atomically
      parameters:
        - $ref: "#/components/parameters/IdempotencyKey"
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/Transaction"}
      responses:
        "200":
          description: Every check passed, and every write was applied.
          headers:
            Idempotency-Replayed: {$ref: "#/components/headers/Idempotency-Replayed"}
            Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
            Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
            X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/TransactionResults"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "409": {$ref: "#/components/responses/NotANumber"}
        "412": {$ref: "#/components/responses/PreconditionFailed"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "415": {$ref: "#/components/responses/NotJSON"}
        "422": {$ref: "#/components/responses/IdempotencyKeyReused"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "507": {$ref: "#/components/responses/QuotaExceeded"}
        default: {$ref: "#/components/responses/OtherError"}

  /kv/batch:
    post:
      operationId: runBatch
      summary: Execute independent writes
      description: |
        The writes run in no particular order, and each succeeds or fails by itself. The body is limited to 1 MiB.
        There is also a binary form, `application/vnd.dengine.kv`, which docs/reference/api.md specifies.
      parameters:
        - $ref: "#/components/parameters/FailFast"
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/Batch"}
      responses:
        "200":
          description: |
            One result per write, in request order. **Some of the writes may have failed.**
            `Dengine-Outcome` then describes those that have no `outcome` field.
          headers:
            Dengine-Operations: {$ref: "#/components/headers/Dengine-Operations"}
            Dengine-Outcome: {$ref: "#/components/headers/Dengine-Outcome"}
            Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
            Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
            X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/BatchResults"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "415": {$ref: "#/components/responses/NotJSON"}
        "503": {$ref: "#/components/responses/Unavailable"}
        default: {$ref: "#/components/responses/OtherError"}

components:
  securitySchemes:
    token:
      type: http
      scheme: bearer
      description: A token from `dengine-node token`, which starts with `dng_`. It grants read or write permission for key prefixes.

  parameters:
    Key:
      name: key
      in: path
      required: true
      description: Percent-encoded; `/` may be left as it is. Most HTTP libraries drop `.` and `..` from paths, so send those two keys in JSON.
      schema: {$ref: "#/components/schemas/Key"}
      example: colour

    # Reads
    Raw:
      name: raw
      in: query
      description: Returns the value as is, instead of as JSON.
      allowEmptyValue: true
      schema: {$ref: "#/components/schemas/Flag"}
    Partial:
      name: partial
      in: query
      description: Omits keys that are invalid or forbidden or have large values, instead of failing or delaying the request.
      allowEmptyValue: true
      schema: {$ref: "#/components/schemas/Flag"}
    Wait:
      name: wait
      in: query
      description: |
        Waits this long, but at most 25 s, for a change since `If-None-Match` or `since`. Without
        either, a list returns immediately, and a read of a key waits until the key exists, as with the ETag `"0"`.
      schema: {$ref: "#/components/schemas/Duration"}
    Queue:
      name: queue
      in: query
      description: |
        Waits in line for a lock, and returns 404 when it is your turn. The value is how long you need
        to create the key. Requires `wait`, write permission and `If-None-Match` with an ETag other than `"0"`.
      schema: {$ref: "#/components/schemas/Duration"}
    ReadIfMatch:
      name: If-Match
      in: header
      description: Fails with 412 unless the key or list has one of these ETags.
      schema: {$ref: "#/components/schemas/ETags"}
    ReadIfNoneMatch:
      name: If-None-Match
      in: header
      description: Returns 304 if the key or list still has one of these ETags. A malformed value matches nothing.
      schema: {type: string}
    Consistency:
      name: consistency
      in: query
      schema: {$ref: "#/components/schemas/Consistency"}
    MaxStaleness:
      name: max_staleness
      in: query
      description: Limits the age of the state that an `eventual` read sees.
      schema: {$ref: "#/components/schemas/Duration"}
    ConsistencyHeader:
      name: Dengine-Consistency
      in: header
      description: Like `consistency`, which takes precedence.
      schema: {$ref: "#/components/schemas/Consistency"}
    MaxStalenessHeader:
      name: Dengine-Max-Staleness
      in: header
      description: Like `max_staleness`, which takes precedence.
      schema: {$ref: "#/components/schemas/Duration"}
    MinIndex:
      name: Dengine-Min-Index
      in: header
      description: The `Dengine-Index` of an earlier response. The read sees that state or a newer one, or fails with 503 `behind`.
      schema: {type: integer, format: int64, minimum: 0}

    # Lists
    Prefix:
      name: prefix
      in: query
      description: Lists only the keys that start with this.
      allowEmptyValue: true
      schema: {type: string, maxLength: 4096}
    Start:
      name: start
      in: query
      description: The lowest key, even with `reverse`. It must start with `prefix`.
      allowEmptyValue: true
      schema: {type: string, maxLength: 4096}
    End:
      name: end
      in: query
      description: The key to stop before. It must start with `prefix`, and must not sort before `start`.
      allowEmptyValue: true
      schema: {type: string, maxLength: 4096}
    Limit:
      name: limit
      in: query
      description: Items per page. The default is 100, or 1,000 with `since`.
      schema: {type: integer, minimum: 1, maximum: 1000}
    Cursor:
      name: cursor
      in: query
      description: The previous page's `cursor`. It carries `prefix`, `start`, `end`, `reverse` and `keys_only`, which you may repeat but not change.
      allowEmptyValue: true
      schema: {type: string}
    Reverse:
      name: reverse
      in: query
      description: Lists the range in descending order.
      allowEmptyValue: true
      schema: {$ref: "#/components/schemas/Flag"}
    KeysOnly:
      name: keys_only
      in: query
      description: Omits the values.
      allowEmptyValue: true
      schema: {$ref: "#/components/schemas/Flag"}
    Count:
      name: count
      in: query
      description: Returns only the number of keys in the range. Cannot be combined with `limit`, `cursor`, `reverse`, `keys_only` or `since`.
      allowEmptyValue: true
      schema: {$ref: "#/components/schemas/Flag"}
    Since:
      name: since
      in: query
      description: |
        Returns the keys that were written, were deleted or expired after this position, or all keys
        if it is empty. Cannot be combined with `start`, `end`, `cursor`, `reverse`, `count` or `If-Match`.
      allowEmptyValue: true
      schema: {type: string}

    # Writes
    TTL:
      name: ttl
      in: query
      schema: {$ref: "#/components/schemas/TTL"}
    FailFast:
      name: failfast
      in: query
      description: Fails after 100 ms without a leader, instead of waiting for one.
      allowEmptyValue: true
      schema: {$ref: "#/components/schemas/Flag"}
    WriteIfMatch:
      name: If-Match
      in: header
      description: Writes only if the key has one of these ETags (up to 32), or with `*`, if it exists. `"0"` means that the key is missing, and cannot be combined with other ETags.
      schema: {$ref: "#/components/schemas/ETags"}
    WriteIfNoneMatch:
      name: If-None-Match
      in: header
      description: Writes only if the key has none of these ETags, or with `*`, if it doesn't exist. `"0"` works as in `If-Match`. Cannot be combined with `If-Match`.
      schema: {$ref: "#/components/schemas/ETags"}
    IdempotencyKey:
      name: Idempotency-Key
      in: header
      schema: {$ref: "#/components/schemas/IdempotencyKey"}

  headers:
    ETag: # responses spell it Etag, as it is sent, because some clients look up headers by exact name
      description: The version of the key, or of a list's whole range. Send it back with its quotes. A missing key's is `"0"`. Absent with `since`.
      schema: {$ref: "#/components/schemas/ETag"}
    Dengine-Writes:
      description: The number of writes to the key since it was created.
      schema: {type: integer, format: int64, minimum: 1}
    Dengine-TTL:
      description: The time until the key expires, if it has a TTL.
      schema: {$ref: "#/components/schemas/RemainingTTL"}
    Dengine-Index:
      description: The log index of the write, or of the state that the read saw.
      schema: {type: integer, format: int64, minimum: 1}
    Dengine-Node:
      description: The node that responded. Absent if the response comes from the balancer itself.
      schema: {type: string}
    X-Request-Id:
      description: Identifies the request in the balancer's logs.
      schema: {type: string}
    Dengine-Operations:
      description: The number of keys read, or of writes in the batch.
      schema: {type: integer, minimum: 1}
    Dengine-Error:
      description: The error code.
      required: true
      schema: {type: string}
    Dengine-Outcome:
      description: |
        Whether this attempt at a write may have been applied. After `unknown` with a status of 500 or
        above, retry with the same `Idempotency-Key`, or read the key first.
      schema: {type: string, enum: [not-applied, unknown]}
    Idempotency-Replayed:
      description: Present if this is the stored response to an earlier attempt.
      schema: {type: boolean}
    Retry-After:
      description: The number of seconds to wait before retrying.
      schema: {type: integer, minimum: 0}
    WWW-Authenticate:
      description: The scheme for tokens.
      schema: {type: string, enum: [Bearer]}

  responses:
    Written:
      description: A majority of nodes have the write on disk.
      headers:
        Etag: {$ref: "#/components/headers/ETag"}
        Dengine-Writes: {$ref: "#/components/headers/Dengine-Writes"}
        Idempotency-Replayed: {$ref: "#/components/headers/Idempotency-Replayed"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
      content:
        application/json:
          schema: {type: object}
    NotModified:
      description: The ETag still matches `If-None-Match`, and did not change during `wait`.
      headers:
        Etag: {$ref: "#/components/headers/ETag"}
        Dengine-Writes: {$ref: "#/components/headers/Dengine-Writes"}
        Dengine-TTL: {$ref: "#/components/headers/Dengine-TTL"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
    BadRequest:
      description: "`bad_request`: the request is invalid, and the message says why."
      headers:
        Dengine-Error: {$ref: "#/components/headers/Dengine-Error"}
        Dengine-Outcome: {$ref: "#/components/headers/Dengine-Outcome"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Problem"}
    Unauthorized:
      description: "`unauthorized`: the token is missing, unknown or expired."
      headers:
        Dengine-Error: {$ref: "#/components/headers/Dengine-Error"}
        Dengine-Outcome: {$ref: "#/components/headers/Dengine-Outcome"}
        WWW-Authenticate: {$ref: "#/components/headers/WWW-Authenticate"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Problem"}
    Forbidden:
      description: |
        `forbidden`: the token lacks a permission. `consistency_forbidden`: the cluster allows only
        linearizable reads. `kv_closed`: the application that embeds the node has not opened this API.
        `host_not_allowed`: the server doesn't accept this `Host`.
      headers:
        Dengine-Error: {$ref: "#/components/headers/Dengine-Error"}
        Dengine-Outcome: {$ref: "#/components/headers/Dengine-Outcome"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Problem"}
    KeyNotFound:
      description: "`key_not_found`: the key does not exist."
      headers:
        Etag: {$ref: "#/components/headers/ETag"}
        Dengine-Error: {$ref: "#/components/headers/Dengine-Error"}
        Dengine-Outcome: {$ref: "#/components/headers/Dengine-Outcome"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Problem"}
    NotANumber:
      description: "`not_a_number`: `add` found a value that is not a decimal number, or the sum would overflow."
      headers:
        Dengine-Error: {$ref: "#/components/headers/Dengine-Error"}
        Dengine-Outcome: {$ref: "#/components/headers/Dengine-Outcome"}
        Idempotency-Replayed: {$ref: "#/components/headers/Idempotency-Replayed"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Problem"}
    TooOld:
      description: "`too_old`: the changes since this position are not available. Discard your copy and send an empty `since`."
      headers:
        Dengine-Error: {$ref: "#/components/headers/Dengine-Error"}
        Dengine-Outcome: {$ref: "#/components/headers/Dengine-Outcome"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Problem"}
    PreconditionFailed:
      description: |
        `precondition_failed`: a condition does not hold, and nothing was written. The current ETag is
        in the `ETag` header or, for a transaction, in `failed`.
      headers:
        Dengine-Error: {$ref: "#/components/headers/Dengine-Error"}
        Dengine-Outcome: {$ref: "#/components/headers/Dengine-Outcome"}
        Etag: {$ref: "#/components/headers/ETag"}
        Dengine-Writes: {$ref: "#/components/headers/Dengine-Writes"}
        Dengine-TTL: {$ref: "#/components/headers/Dengine-TTL"}
        Idempotency-Replayed: {$ref: "#/components/headers/Idempotency-Replayed"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Problem"}
    TooLarge:
      description: "`too_large` or `body_too_large`: a key, a value, a list, the body or the response exceeds its limit."
      headers:
        Dengine-Error: {$ref: "#/components/headers/Dengine-Error"}
        Dengine-Outcome: {$ref: "#/components/headers/Dengine-Outcome"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Problem"}
    NotJSON:
      description: "`unsupported_media_type`: the request needs `Content-Type: application/json`."
      headers:
        Dengine-Error: {$ref: "#/components/headers/Dengine-Error"}
        Dengine-Outcome: {$ref: "#/components/headers/Dengine-Outcome"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Problem"}
    IdempotencyKeyReused:
      description: "`idempotency_key_reused`: a different request used the same key, or a higher number in its series."
      headers:
        Dengine-Error: {$ref: "#/components/headers/Dengine-Error"}
        Dengine-Outcome: {$ref: "#/components/headers/Dengine-Outcome"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Problem"}
    Unavailable:
      description: |
        The request cannot be served right now. The usual codes are `no_leader` and `no_backend` if a
        majority of nodes is down, `overloaded`, and `behind` or `too_stale` if the node lags.
      headers:
        Dengine-Error: {$ref: "#/components/headers/Dengine-Error"}
        Dengine-Outcome: {$ref: "#/components/headers/Dengine-Outcome"}
        Retry-After: {$ref: "#/components/headers/Retry-After"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Problem"}
    QuotaExceeded:
      description: "`quota_exceeded`: the write would push the data size past `max-data-bytes`."
      headers:
        Dengine-Error: {$ref: "#/components/headers/Dengine-Error"}
        Dengine-Outcome: {$ref: "#/components/headers/Dengine-Outcome"}
        Idempotency-Replayed: {$ref: "#/components/headers/Idempotency-Replayed"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Problem"}
    OtherError:
      description: Any other error, such as 431 `header_too_large` if the URL and headers exceed 16 KiB, 502 `backend_broken` or 504 `outcome_unknown`.
      headers:
        Dengine-Error: {$ref: "#/components/headers/Dengine-Error"}
        Dengine-Outcome: {$ref: "#/components/headers/Dengine-Outcome"}
        Retry-After: {$ref: "#/components/headers/Retry-After"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Problem"}
    HeadError:
      description: The error that GET would return, with its code in `Dengine-Error`.
      headers:
        Dengine-Error: {$ref: "#/components/headers/Dengine-Error"}
        Dengine-Outcome: {$ref: "#/components/headers/Dengine-Outcome"}
        Etag: {$ref: "#/components/headers/ETag"}
        Dengine-Writes: {$ref: "#/components/headers/Dengine-Writes"}
        Dengine-TTL: {$ref: "#/components/headers/Dengine-TTL"}
        Retry-After: {$ref: "#/components/headers/Retry-After"}
        WWW-Authenticate: {$ref: "#/components/headers/WWW-Authenticate"}
        Dengine-Index: {$ref: "#/components/headers/Dengine-Index"}
        Dengine-Node: {$ref: "#/components/headers/Dengine-Node"}
        X-Request-Id: {$ref: "#/components/headers/X-Request-Id"}

  # The schemas describe only shapes, because generators mistranslate oneOf, anyOf and allOf. Rules
  # such as "either value or value_base64" are in the descriptions, and the server enforces them.
  # Responses need additionalProperties, or Java clients reject the fields that later versions add.
  schemas:
    Key:
      description: 1 to 4,096 bytes.
      type: string
      minLength: 1
      maxLength: 4096
    Base64:
      description: Bytes in standard base64, with padding.
      type: string
      contentEncoding: base64
    Flag:
      description: Off by default. A parameter without a value counts as `true`.
      type: boolean
    Duration:
      description: A positive duration with a unit, such as `500ms` or `1m30s`.
      type: string
      pattern: ^([1-9][0-9]*(\.[0-9]+)?|0\.0*[1-9][0-9]*)(ms|s|m|h)([0-9]+(\.[0-9]+)?(ms|s|m|h))*$
      examples: [1s]
    TTL:
      description: The time until the key expires, from `1s` to `8760h`. A put without it makes the key permanent.
      type: string
      pattern: ^([1-9][0-9]*(\.[0-9]+)?|0\.0*[1-9][0-9]*)(ms|s|m|h)([0-9]+(\.[0-9]+)?(ms|s|m|h))*$
      examples: [30s]
    RemainingTTL:
      description: The time until the key expires, in seconds.
      type: string
      pattern: ^[0-9]+\.[0-9]s$
      examples: [7.2s]
    ETag:
      description: An entity tag, including its double quotes.
      type: string
      pattern: ^"[!#-~]+"$
      examples: ['"49"']
    ETags:
      description: "`*`, or entity tags in double quotes, separated by commas."
      type: string
      pattern: ^(\*|(W/)?"[!#-~]*"( *, *(W/)?"[!#-~]*")*)$
      examples: ['"49"']
    IdempotencyKey:
      description: |
        A unique string that makes a write safe to retry. Within `idempotency-window` (ten minutes by
        default), a retry gets the original response and is not applied again.
      type: string
      pattern: ^[!-~]([ -~]*[!-~])?$
      maxLength: 255
    Consistency:
      description: |
        `linearizable` sees every write that was acknowledged before the read started, and is the
        default unless the cluster sets `read-consistency`. `lease` is the same. `eventual` sees any
        committed state.
      type: string
      enum: [linearizable, lease, eventual]

    # Reads
    Value:
      description: Has `value`, or `value_base64` if the value is not UTF-8.
      type: object
      additionalProperties: true
      properties:
        value: {type: string}
        value_base64: {$ref: "#/components/schemas/Base64"}
    Item:
      description: A key and its state. A missing or deleted key has only its name and `found`.
      type: object
      additionalProperties: true
      properties:
        key: {$ref: "#/components/schemas/Key"}
        key_base64: {$ref: "#/components/schemas/Base64"}
        found:
          description: Whether the key exists. Present only with `since` and from `POST /kv/get`.
          type: boolean
        value: {type: string}
        value_base64: {$ref: "#/components/schemas/Base64"}
        etag: {$ref: "#/components/schemas/ETag"}
        writes:
          description: The number of writes to the key since it was created.
          type: integer
          format: int64
        ttl: {$ref: "#/components/schemas/RemainingTTL"}
        queued:
          description: The key is a lock that is being handed over to a waiter. Present only from `POST /kv/get`.
          type: boolean
    Page:
      description: A list has `items` and possibly `cursor`. Changes have `items`, `since` and `more`. A count has only `count`.
      type: object
      additionalProperties: true
      properties:
        items:
          type: array
          items: {$ref: "#/components/schemas/Item"}
        cursor:
          description: Present if there are more keys. Pass it as `cursor` to get the next page.
          type: string
        since:
          description: The position to pass as `since` next.
          type: string
        more:
          description: Whether more changes are waiting.
          type: boolean
        count:
          description: The number of keys in the whole range.
          type: integer
          format: int64
    Keys:
      description: 1 to 1,000 keys in total, whose values take up to 64 MiB.
      type: object
      additionalProperties: false
      properties:
        keys:
          type: array
          maxItems: 1000
          items: {$ref: "#/components/schemas/Key"}
        keys_base64:
          type: array
          maxItems: 1000
          items: {$ref: "#/components/schemas/Base64"}
      examples:
        - keys: [colour, size]
    Items:
      type: object
      additionalProperties: true
      required: [items]
      properties:
        items:
          type: array
          items: {$ref: "#/components/schemas/Item"}

    # Writes
    KeyValue:
      description: Needs either `value` or `value_base64`.
      type: object
      additionalProperties: false
      required: [key]
      properties:
        key: {$ref: "#/components/schemas/Key"}
        value: {type: string}
        value_base64: {$ref: "#/components/schemas/Base64"}
        ttl: {$ref: "#/components/schemas/TTL"}
      examples:
        - {key: colour, value: blue}
    Transaction:
      description: |
        If all the checks pass, the writes are applied atomically and in order. A transaction cannot be
        empty or write a key twice. In total, its keys are limited to 1 MiB and its values to `max-value-bytes`.
      type: object
      additionalProperties: false
      properties:
        if: {$ref: "#/components/schemas/Checks"}
        then: {$ref: "#/components/schemas/Operations"}
      examples:
        - if: [{key: stock/7, exists: false}]
          then: [{put: stock/7, value: "3"}, {add: stock/kinds, by: 1}]
    Checks:
      type: array
      maxItems: 10000
      items: {$ref: "#/components/schemas/Check"}
    Check:
      description: A condition on `key` or `key_base64`, given as either `etag` or `exists`. Needs read permission.
      type: object
      additionalProperties: false
      properties:
        key: {$ref: "#/components/schemas/Key"}
        key_base64: {$ref: "#/components/schemas/Base64"}
        etag:
          description: The key's ETag, or 0 if it must not exist. The quotes are optional.
          type: string
          pattern: ^"?[1-9][0-9]{0,18}"?$
        exists: {type: boolean}
    Operations:
      type: array
      maxItems: 10000
      items: {$ref: "#/components/schemas/Operation"}
    Operation:
      description: |
        One write. Set exactly one of `put`, `delete`, `add`, `touch` and `delete_prefix`, or its
        `_base64` variant, and only the other fields that it takes.
      type: object
      additionalProperties: false
      properties:
        put:
          description: The key to write. Takes either `value` or `value_base64`, and optionally `ttl`.
          type: string
        put_base64: {$ref: "#/components/schemas/Base64"}
        delete:
          description: The key to delete.
          type: string
        delete_base64: {$ref: "#/components/schemas/Base64"}
        add:
          description: |
            The key whose decimal value to increase by `by`. A missing key counts as 0, and only then does
            the optional `ttl` apply. Needs read permission too.
          type: string
        add_base64: {$ref: "#/components/schemas/Base64"}
        touch:
          description: |
            The key that gets a new `ttl`, without a change to its value or ETag. If it doesn't exist, the
            transaction fails with 412.
          type: string
        touch_base64: {$ref: "#/components/schemas/Base64"}
        delete_prefix:
          description: Deletes all keys with this prefix, or fails if there are more than 10,000. To delete every key, send an empty `delete_prefix_base64`.
          type: string
          minLength: 1
        delete_prefix_base64: {$ref: "#/components/schemas/Base64"}
        value: {type: string}
        value_base64: {$ref: "#/components/schemas/Base64"}
        by:
          description: Written without a decimal point or an exponent.
          type: integer
          format: int64
        ttl: {$ref: "#/components/schemas/TTL"}
    TransactionResults:
      type: object
      additionalProperties: true
      required: [results]
      properties:
        results:
          description: One result for each element of `then`.
          type: array
          items: {$ref: "#/components/schemas/OperationResult"}
    OperationResult:
      description: Empty for `delete` and `touch`.
      type: object
      additionalProperties: true
      properties:
        etag: {$ref: "#/components/schemas/ETag"}
        value:
          description: The sum, after `add`.
          type: string
        deleted:
          description: The number of keys that `delete_prefix` deleted.
          type: integer

    # Batches
    Batch:
      type: object
      additionalProperties: false
      required: [writes]
      properties:
        writes:
          type: array
          minItems: 1
          maxItems: 1000
          items: {$ref: "#/components/schemas/BatchWrite"}
      examples:
        - writes: [{idempotency_key: c41d, put: stock/8, value: "5"}]
    BatchWrite:
      description: A `put` or a `delete` as in a transaction, or a whole transaction with `if` and `then`.
      type: object
      additionalProperties: false
      required: [idempotency_key]
      properties:
        idempotency_key: {$ref: "#/components/schemas/IdempotencyKey"}
        put: {$ref: "#/components/schemas/Key"}
        put_base64: {$ref: "#/components/schemas/Base64"}
        value: {type: string}
        value_base64: {$ref: "#/components/schemas/Base64"}
        ttl: {$ref: "#/components/schemas/TTL"}
        delete: {$ref: "#/components/schemas/Key"}
        delete_base64: {$ref: "#/components/schemas/Base64"}
        if: {$ref: "#/components/schemas/Checks"}
        then: {$ref: "#/components/schemas/Operations"}
    BatchResults:
      type: object
      additionalProperties: true
      required: [results]
      properties:
        results:
          type: array
          items: {$ref: "#/components/schemas/BatchResult"}
    BatchResult:
      description: The status, ETag and body that the write would have received by itself. An empty body is omitted.
      type: object
      additionalProperties: true
      required: [status]
      properties:
        status: {type: integer}
        etag: {$ref: "#/components/schemas/ETag"}
        body: {$ref: "#/components/schemas/BatchResultBody"}
        replayed:
          description: This is the stored result of an earlier attempt.
          type: boolean
        outcome:
          description: Present if the write failed but may have been applied.
          type: string
          enum: [unknown]
    BatchResultBody:
      description: A transaction's `results` if the status is 200, and otherwise the fields of a `Problem`.
      type: object
      additionalProperties: true
      properties:
        results:
          type: array
          items: {$ref: "#/components/schemas/OperationResult"}
        error: {type: string}
        message: {type: string}
        failed:
          type: array
          items: {$ref: "#/components/schemas/FailedCheck"}

    # Errors
    Problem:
      type: object
      additionalProperties: true
      required: [error, message]
      properties:
        error:
          description: A code for programs.
          type: string
          examples: [key_not_found]
        message:
          description: An explanation for people. Its wording may change.
          type: string
        failed:
          description: The checks that made a transaction fail with 412.
          type: array
          items: {$ref: "#/components/schemas/FailedCheck"}
    FailedCheck:
      description: A key and, if it exists, its current ETag.
      type: object
      additionalProperties: true
      properties:
        key: {$ref: "#/components/schemas/Key"}
        key_base64: {$ref: "#/components/schemas/Base64"}
        etag: {$ref: "#/components/schemas/ETag"}
