package kv

import (
	"bytes"
	"math"
	"strconv"
)

// maxDigits is the length of the longest int64, not counting its sign.
const maxDigits = 19

// isPadded reports whether value is longer than any int64, but only because of leading zeros.
func isPadded(value []byte) bool {
	if len(value) <= 1+maxDigits {
		return false
	}
	canStartNumber := value[0] == '0' || value[0] == '+' || value[0] == '-'
	return canStartNumber && len(bytes.TrimLeft(value[1:], "0")) <= maxDigits
}

// add returns the sum of r's decimal value and delta. It returns false if the value is not a number
// or the sum overflows an int64. Its cost does not depend on the size of the value, since a
// transaction that fails can be repeated indefinitely.
func (r record) add(delta int64) (int64, bool) {
	value := r.item().Value
	switch {
	case r.header()&paddedFlag != 0:
		value = append([]byte{value[0]}, value[len(value)-maxDigits:]...)
	case len(value) > 1+maxDigits:
		return 0, false
	}

	n, err := strconv.ParseInt(unsafeString(value), 10, 64)
	overflows := delta > 0 && n > math.MaxInt64-delta
	underflows := delta < 0 && n < math.MinInt64-delta
	return n + delta, err == nil && !overflows && !underflows
}
