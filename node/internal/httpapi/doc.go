// Package httpapi serves the key-value API of a node over HTTP, and the paths that balancers use. It
// passes all other requests to a Program. Package server opens the ports.
//
// The package only translates between HTTP and package engine. DESIGN.md explains its decisions.
package httpapi
