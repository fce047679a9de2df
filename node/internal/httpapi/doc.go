// Package httpapi implements a node's HTTP key-value API and the endpoints used by balancers. All
// other requests are passed to an App. The listeners are opened by package server.
//
// It is a thin translation layer between HTTP and package engine. See DESIGN.md for the rationale.
package httpapi
