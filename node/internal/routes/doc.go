// Package routes serves the HTTP routes of a program that embeds a node: ordinary ones, and those
// whose handler runs in a transaction. Package httpapi checks their requests, and adds dengine's
// headers to their responses.
//
// DESIGN.md explains the package's decisions.
package routes
