// Package routes serves the HTTP routes of an application that embeds a node. A route is either
// ordinary or transactional, meaning that its handler runs in a transaction.
//
// See DESIGN.md for the rationale.
package routes
