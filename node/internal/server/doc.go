// Package server manages the lifecycle of a node and its HTTP listeners. It implements the health
// and admin endpoints, and delegates API requests to packages httpapi and routes.
package server
