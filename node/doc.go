// Package node turns a Go program into a highly available service. Each instance of the program is a
// node in a Raft cluster and embeds a replicated key-value store. The application adds HTTP routes that
// run in transactions:
//
//	func main() { node.Main(routes) }
//
//	func routes(n *node.Node) {
//		n.HandleTx("POST /visits", func(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
//			tx.Add("visits", 1)
//		})
//	}
//
// "dengine-up --node-cmd ./program" runs three instances behind a balancer. If the leader dies, clients
// of [Node.HandleTx] routes see no errors, and each request is executed exactly once. Writes to
// ordinary [Node.Handle] routes, by contrast, can fail with an unknown outcome.
//
// See docs/guides/go-service.md for a guide, and package nodetest for running a cluster in tests.
package node
