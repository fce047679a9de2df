package history

// Effects records what a transaction read and wrote within one key group. In the maps, an empty
// value means that the key does not exist. The first three fields match the response format of
// test/bank.
type Effects struct {
	Saw    map[string]string `json:"saw,omitempty"`
	SawAll bool              `json:"saw_all,omitempty"` // Saw includes every key in the group
	Wrote  map[string]string `json:"wrote,omitempty"`

	FailedChecks map[string]string `json:"missed,omitempty"`  // expected values, at least one of which did not match
	Clears       bool              `json:"clears,omitempty"`  // the whole group was deleted before the other writes
	Cleared      *int              `json:"cleared,omitempty"` // number of keys deleted, or nil if unknown
	CounterKey   string            `json:"adds,omitempty"`    // key that was incremented by 1
	CounterValue string            `json:"sum,omitempty"`     // value after the increment, or "" if unknown

	// Receipt is a key outside the group that only this transaction writes. It holds a JSON-encoded
	// Effects containing whatever the client could otherwise only learn from the response.
	Receipt string `json:"receipt,omitempty"`
}

// ReceiptMarker is appended to a workload's key prefix to form the prefix of its receipts.
const ReceiptMarker = "receipt-"
