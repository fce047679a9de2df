package peer

// A messageWatch is a pending call from OnNextMessage.
type messageWatch struct {
	from   Process
	notify func()
}

// OnNextMessage calls notify once, when anything next arrives from the given process on any
// connection. It replaces the previous call's request. notify must not block.
func (p *Port) OnNextMessage(from Process, notify func()) {
	p.messageWatch.Store(&messageWatch{from, notify})
}

// received must be called whenever data arrives from a member.
func (p *Port) received(from Process) {
	if w := p.messageWatch.Load(); w != nil && w.from == from && p.messageWatch.CompareAndSwap(w, nil) {
		w.notify()
	}
}
