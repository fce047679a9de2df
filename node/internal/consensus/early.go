package consensus

// AvoidEarlyElections makes followers wait for the whole leader timeout whenever this node leads,
// even if its host seems dead. It is for applications to which a needless election is costly.
func (g *Group) AvoidEarlyElections() { g.avoidsEarlyElections.Store(true) }

// mayBeReplacedEarly reports whether followers may replace this leader as soon as its host seems
// dead. A frozen virtual machine looks the same, so an election has to be cheap: it restarts leader
// tasks, and can fail requests to an application's routes.
func (g *Group) mayBeReplacedEarly() bool {
	hasRoutes := g.cfg.HasRoutes != nil && g.cfg.HasRoutes()
	return !hasRoutes && !g.avoidsEarlyElections.Load()
}
