package kv

// A Range selects either a single key or the keys under a prefix.
type Range struct {
	Key      string // the key or prefix
	IsPrefix bool
	Start    string // inclusive lower bound; only used with IsPrefix
	Last     string // optional inclusive upper bound; only used with IsPrefix
	End      string // like Last but exclusive. Log entries cannot encode it, so it is only for reads
}

// Bounds returns r as the half-open interval [from, to). If there is no upper bound, to is "".
func (r Range) Bounds() (from, to string) {
	if !r.IsPrefix {
		return r.Key, r.Key + "\x00"
	}

	to = prefixEnd(r.Key)
	if r.Last != "" {
		to = earlierEnd(to, r.Last+"\x00")
	}
	return max(r.Key, r.Start), earlierEnd(to, r.End)
}

// earlierEnd returns the lower of two upper bounds, where "" means unbounded.
func earlierEnd(a, b string) string {
	if a == "" || b == "" {
		return max(a, b)
	}
	return min(a, b)
}

// A Summary describes a range, and changes if and only if a key in the range does. Revisions only
// increase, so any put raises Rev, and if there are only deletions, Count drops. Summaries are the
// same on every node.
type Summary struct {
	Count uint64 // number of keys
	Rev   uint64 // the newest revision among them
}

// ExistingKey returns the summary of a single key that exists with the given revision.
func ExistingKey(rev uint64) Summary { return Summary{Count: 1, Rev: rev} }

func (s *Summary) add(other Summary) {
	s.Count += other.Count
	s.Rev = max(s.Rev, other.Rev)
}

// totals extends a Summary with the size of its keys, as counted against the quota.
type totals struct {
	Summary
	bytes int64
}

func (t *totals) merge(other totals) {
	t.add(other.Summary)
	t.bytes += other.bytes
}

func (r record) totals() totals {
	if !r.exists() {
		return totals{}
	}
	return totals{ExistingKey(r.item().Rev), r.dataBytes()}
}

// Summarize returns the summary of the keys in r. Its cost does not depend on the number of keys.
func (v version) Summarize(r Range) Summary { return v.totals(r).Summary }

func (v version) totals(r Range) totals {
	if !r.IsPrefix {
		return v.lookup(r.Key).totals()
	}

	from, to := r.Bounds()
	empty := to != "" && to <= from
	if v.root == nil || empty {
		return totals{}
	}
	return v.root.summarize(from, to)
}

// prefixEnd returns the smallest key that sorts after every key under prefix, or "" if there is
// none.
func prefixEnd(prefix string) string {
	for i := len(prefix) - 1; i >= 0; i-- {
		if prefix[i] != 0xff {
			return prefix[:i] + string([]byte{prefix[i] + 1})
		}
	}
	return ""
}

// summarize returns the totals of the keys in p's subtree that lie in [from, to). Either bound may
// be empty, meaning unbounded.
func (p *page) summarize(from, to string) (s totals) {
	switch {
	case from == "" && to == "":
		return p.summary
	case p.isLeaf():
		first, _ := p.find(from)
		end := len(p.records)
		if to != "" {
			end, _ = p.find(to)
		}
		return computeTotals(p.records[first:end], nil)
	}

	first := p.childIndex(from)
	last := len(p.children) - 1
	if to != "" {
		last = p.childIndex(to)
	}
	if first == last {
		return p.children[first].summarize(from, to)
	}

	s = computeTotals(nil, p.children[first+1:last])
	s.merge(p.children[first].summarize(from, ""))
	s.merge(p.children[last].summarize("", to))
	return s
}

// computeTotals adds up the totals of children or, if there are none, of records.
func computeTotals(records []record, children []*page) (s totals) {
	for _, child := range children {
		s.merge(child.summary)
	}
	if len(children) > 0 {
		return s
	}

	for _, r := range records {
		s.merge(r.totals())
	}
	return s
}
