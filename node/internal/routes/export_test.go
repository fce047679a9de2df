package routes

import (
	"time"
)

const MaxStuck = maxStuck

// SetTxTimeout replaces the time that a request to a transactional route may take.
func (t *Table) SetTxTimeout(d time.Duration) { t.txTimeout = d }
