package node

import "context"

// withoutCause returns a context that is like ctx, except that its cause is always its error.
//
// Internally, errors wrap the cause of a cancellation. But in an errgroup, the cause is another
// call's error, so a transaction that was committed could match that call's ErrNotApplied.
func withoutCause(ctx context.Context) context.Context {
	if ctx == nil || ctx.Done() == nil {
		return ctx
	}
	return causelessContext{Context: ctx, values: context.WithoutCancel(ctx)}
}

// causelessContext takes its values from a context that is never cancelled, because context.Cause
// finds the cause by calling Value.
type causelessContext struct {
	context.Context
	values context.Context
}

func (c causelessContext) Value(key any) any { return c.values.Value(key) }

// AfterFunc lets package context derive a context from c without starting a goroutine.
func (c causelessContext) AfterFunc(f func()) (stop func() bool) {
	return context.AfterFunc(c.Context, f)
}
