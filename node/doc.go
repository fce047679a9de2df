// Package node makes a Go program a highly available service. Each copy of the program is a node of
// a Raft cluster, with a replicated key-value store inside. The program adds HTTP routes that run in
// transactions:
//
//	func main() { node.Main(routes) }
//
//	func routes(n *node.Node) {
//		n.HandleTx("POST /visits", func(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
//			tx.Add("visits", 1)
//		})
//	}
//
// "dengine-up --node-cmd ./program" runs three copies behind a balancer. If the leader dies, no
// client of a [Node.HandleTx] route gets an error, and each request is executed once. A write to an
// ordinary [Node.Handle] route can end with an unknown outcome instead.
//
// docs/guides/go-service.md is the guide, and package nodetest runs a cluster in a test.
package node
