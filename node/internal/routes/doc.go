// Package routes serves the HTTP routes of an application that embeds a node. A route is either
// ordinary or transactional, meaning that its handler runs in a transaction. Package httpapi
// validates the requests and adds the Dengine- headers to the responses.
//
// See DESIGN.md for the rationale.
package routes
