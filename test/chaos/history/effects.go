package history

// Effects has what a transaction has read and written in one group of keys. The maps are by key. An
// empty value stands for a missing key. The first three fields have the form of test/bank's responses.
type Effects struct {
	Saw    map[string]string `json:"saw,omitempty"`
	SawAll bool              `json:"saw_all,omitempty"` // the group had no keys beside those in Saw
	Wrote  map[string]string `json:"wrote,omitempty"`

	Missed  map[string]string `json:"missed,omitempty"`  // at least one of these keys had another value
	Clears  bool              `json:"clears,omitempty"`  // all keys were deleted before the other writes
	Cleared *int              `json:"cleared,omitempty"` // how many keys that were; nil: unknown
	Adds    string            `json:"adds,omitempty"`    // a key whose number was raised by 1
	Sum     string            `json:"sum,omitempty"`     // its new value; empty: unknown

	// Receipt is a key outside the group that only this transaction writes. Its value is Effects in
	// JSON, with what the client cannot know without a response.
	Receipt string `json:"receipt,omitempty"`
}

// Receipts ends the prefix of the keys that are receipts.
const Receipts = "receipt-"
