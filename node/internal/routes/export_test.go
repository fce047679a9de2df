package routes

import (
	"time"
)

const MaxStuck = maxStuck

// SetTxTimeout overrides the request timeout for transactional routes.
func (t *Table) SetTxTimeout(d time.Duration) { t.txTimeout = d }
