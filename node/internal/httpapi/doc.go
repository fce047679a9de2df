// Package httpapi serves a node over HTTP. One port has the key-value API and the routes of a
// program that embeds the node. The other is the health port, for balancers and operators. Open
// serves both.
//
// The package only translates between HTTP and package engine. DESIGN.md explains its decisions.
package httpapi
