// Package server starts and closes a whole node with its HTTP ports. It serves the health port and the
// admin ports itself. Packages httpapi and routes answer the requests to the API.
package server
