package httpapi

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/kvjson"
	"github.com/dengine/dengine/node/internal/validate"
)

// maxTxnElements limits what is decoded before txn.Check applies the exact limits.
const maxTxnElements = 2 * kv.MaxTxnKeys

// decodeTxn parses the body of POST /kv/txn and checks the client's permissions.
func (r *request) decodeTxn(body []byte) (*kv.Txn, error) {
	if err := r.requireJSON("POST /kv/txn takes application/json"); err != nil {
		return nil, err
	}
	if r.fields[fieldIfMatch] != nil || r.fields[fieldIfNoneMatch] != nil {
		return nil, badInput("If-Match, If-None-Match", `not supported in a transaction; put conditions in "if"`)
	}

	t := new(kv.Txn)
	err := kvjson.EachField(body, []string{"if", "then"}, func(o *kvjson.Object, name string) error {
		return r.decodeTxnField(o, name, t)
	})
	if err != nil {
		return nil, err
	}
	return t, validateTxn(t)
}

// decodeTxnField adds the elements of "if" or "then" to t.
func (r *request) decodeTxnField(o *kvjson.Object, name string, t *kv.Txn) error {
	return o.Elements(name, func() (err error) {
		if len(t.Checks)+len(t.Changes) > maxTxnElements {
			return fmt.Errorf("%s: %w: at most %d elements", name, engine.ErrTooLarge, kv.MaxTxnKeys)
		}
		if name == "if" {
			return r.decodeCheck(o, t)
		}
		return r.decodeChange(o, t)
	})
}

// validateTxn rejects a transaction that is empty or writes a key twice.
func validateTxn(t *kv.Txn) error {
	if len(t.Checks)+len(t.Changes) == 0 {
		return badInput("body", `"if" and "then" are empty`)
	}
	return checkOverlaps(t.Changes)
}

var errMalformedCheck = badInput("if", `each element needs one "key", and either "etag" or "exists"`)

func (r *request) decodeCheck(o *kvjson.Object, t *kv.Txn) error {
	var c kv.Check
	var keys, conditions int
	err := o.Fields("if", []string{"key", "key_base64", "etag", "exists"}, func(o *kvjson.Object, name string) error {
		if name == "exists" {
			conditions++
			exists, err := o.Bool(name)
			if exists {
				c.Summary = kv.ExistingKey(kv.AnyRev)
			}
			return err
		}

		text, err := o.Value(name)
		if err != nil {
			return err
		}
		if name != "etag" {
			keys++
			c.Range.Key = string(text)
			return nil
		}

		conditions++
		digits := strings.Trim(string(text), `"`)
		if digits == "0" { // the zero Summary requires the key to be absent
			return nil
		}
		rev, err := strconv.ParseUint(digits, 10, 64)
		if err != nil || rev == 0 {
			return badInput("etag", `%.100q is not the ETag of a key, such as "\"49\""`, text)
		}
		c.Summary = kv.ExistingKey(rev)
		return nil
	})
	if err != nil {
		return err
	}
	if keys != 1 || conditions != 1 {
		return errMalformedCheck
	}

	return r.addCheck(t, c)
}

// addCheck adds a condition on a key to t, if it is valid and permitted.
func (r *request) addCheck(t *kv.Txn, c kv.Check) error {
	key := []byte(c.Range.Key)
	if err := validate.Key(key); err != nil {
		return err
	}

	t.Checks = append(t.Checks, c)
	return r.token.Check(access.Read, key)
}

// A changeSchema describes one kind of element in a transaction's "then" list.
type changeSchema struct {
	kind               kv.ChangeKind
	required, optional string // names of the fields other than the key, if any
}

// changeSchemas is indexed by the name of the JSON field that holds the key.
var changeSchemas = map[string]changeSchema{
	"put":           {kv.ChangePut, "value", argTTL},
	"touch":         {kv.ChangeTouch, argTTL, ""},
	"delete":        {kv.ChangeDelete, "", ""},
	"add":           {kv.ChangeAdd, "by", argTTL},
	"delete_prefix": {kv.ChangeDeletePrefix, "", ""},
}

var changeFields = []string{
	"put", "delete", "add", "delete_prefix", "touch", "value", "by", argTTL,
	"put_base64", "delete_base64", "add_base64", "delete_prefix_base64", "touch_base64", "value_base64",
}

var errMalformedChange = badInput("then",
	`each element must be one of {"put","value"}, {"delete"}, {"add","by"}, {"touch","ttl"} and {"delete_prefix"}`)

// errEmptyPrefix protects scripts with an unset variable.
var errEmptyPrefix = badInput("delete_prefix",
	`the prefix is empty, which matches every key; send "delete_prefix_base64":"" if you mean to delete them all`)

func (r *request) decodeChange(o *kvjson.Object, t *kv.Txn) error {
	var c kv.Change
	var schemas []changeSchema
	otherFields := make(map[string]int)
	err := o.Fields("then", changeFields, func(o *kvjson.Object, name string) (err error) {
		baseName := strings.TrimSuffix(name, "_base64")
		if schema, ok := changeSchemas[baseName]; ok {
			schemas = append(schemas, schema)
			c.Key, err = o.Value(name)
			if err == nil && name == "delete_prefix" && len(c.Key) == 0 {
				return errEmptyPrefix
			}
			return err
		}

		otherFields[baseName]++
		if baseName == "by" {
			c.Delta, err = o.Int(name)
			return err
		}

		text, err := o.Value(name)
		if err != nil {
			return err
		}
		if baseName == "value" {
			c.Value = text
			return nil
		}
		ttl, err := parseTTL(text)
		c.TTL = uint64(ttl)
		return err
	})
	if err != nil {
		return err
	}
	if len(schemas) != 1 || !schemas[0].matches(otherFields) {
		return errMalformedChange
	}

	c.Kind = schemas[0].kind
	return r.addChange(t, c)
}

// addChange adds a change to t, if it is permitted.
func (r *request) addChange(t *kv.Txn, c kv.Change) error {
	t.Changes = append(t.Changes, c)
	if c.Kind == kv.ChangeTouch { // touching a missing key fails the transaction
		t.Checks = append(t.Checks, kv.Check{Range: kv.Range{Key: string(c.Key)}, Summary: kv.ExistingKey(kv.AnyRev)})
	}

	if c.Kind == kv.ChangeAdd { // requires read access because the response reveals the value
		if err := r.token.Check(access.Read, c.Key); err != nil {
			return err
		}
	}
	return r.token.Check(access.Write, c.Key)
}

// matches reports whether an element's non-key fields satisfy the schema. others counts how often
// each field occurs, and duplicates are not allowed.
func (s changeSchema) matches(others map[string]int) bool {
	for name, count := range others {
		if count > 1 || (name != s.required && name != s.optional) {
			return false
		}
	}
	return s.required == "" || others[s.required] == 1
}

// checkOverlaps returns an error if a key is written twice, which is usually a mistake. It is fine
// to delete a prefix and then write keys under it, but not the other way around.
func checkOverlaps(changes []kv.Change) error {
	var keys, prefixes []int // indexes into changes
	for i := range changes {
		if changes[i].Kind == kv.ChangeDeletePrefix {
			prefixes = append(prefixes, i)
		} else {
			keys = append(keys, i)
		}
	}
	byKey := func(a, b int) int { return bytes.Compare(changes[a].Key, changes[b].Key) }
	slices.SortFunc(keys, byKey)
	slices.SortFunc(prefixes, byKey)

	// Walk through both lists in order, keeping a stack of the prefixes of the current key. Each
	// element has the index of the last change that deletes it or a shorter prefix.
	type deletion struct {
		prefix []byte
		last   int
	}
	stack := []deletion{{last: -1}}
	lastDeletion := func(key []byte) int {
		for !bytes.HasPrefix(key, stack[len(stack)-1].prefix) {
			stack = stack[:len(stack)-1]
		}
		return stack[len(stack)-1].last
	}

	for n, i := range keys {
		for ; len(prefixes) > 0 && byKey(prefixes[0], i) <= 0; prefixes = prefixes[1:] {
			prefix := changes[prefixes[0]].Key
			last := max(prefixes[0], lastDeletion(prefix))
			stack = append(stack, deletion{prefix, last})
		}
		isDuplicate := n > 0 && byKey(keys[n-1], i) == 0
		if isDuplicate || lastDeletion(changes[i].Key) > i {
			return badInput("then", "the key %.100q is written twice", changes[i].Key)
		}
	}
	return nil
}

// txnResult is the result of a single write within a transaction.
type txnResult struct {
	ETag    string `json:"etag,omitempty"`
	Value   string `json:"value,omitempty"`
	Deleted *int64 `json:"deleted,omitempty"`
}

// txnResponse returns the HTTP status and body for a transaction that the state machine has
// processed.
func txnResponse(t *kv.Txn, result *engine.Result) (int, []byte) {
	if result.Failed {
		return http.StatusPreconditionFailed, failedChecksBody(t, kv.DecodeFailedChecks(result.Response))
	}

	decoded := t.DecodeResults(result.Response)
	results := make([]txnResult, len(t.Changes))
	for i, c := range t.Changes {
		// A transaction's changes are assigned consecutive revisions.
		tag := result.ETag + engine.ETag(i)
		switch c.Kind {
		case kv.ChangePut:
			results[i].ETag = tag.String()
		case kv.ChangeAdd:
			results[i] = txnResult{ETag: tag.String(), Value: strconv.FormatInt(decoded[i].Sum, 10)}
		case kv.ChangeDeletePrefix:
			results[i].Deleted = &decoded[i].Deleted
		}
	}

	body := struct {
		Results []txnResult `json:"results"`
	}{results}
	return http.StatusOK, mustJSON(json.Marshal(body))
}

// failedChecksBody returns the body of a 412 response.
func failedChecksBody(t *kv.Txn, failed []kv.FailedCheck) []byte {
	b := []byte(`{"error":"` + codePreconditionFailed + `",` +
		`"message":"nothing was written because these checks failed","failed":[`)
	for i, f := range failed {
		if i > 0 {
			b = append(b, ',')
		}
		check := t.Checks[f.Index]
		b = append(b, '{')
		b = kvjson.AppendField(b, "key", []byte(check.Range.Key))
		if f.Rev != 0 {
			b = appendNextField(b, "etag", engine.ETag(f.Rev).AppendTo(nil))
		}
		b = append(b, '}')
	}
	return append(b, "]}\n"...)
}
