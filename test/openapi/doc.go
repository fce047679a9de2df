// Package openapi checks docs/reference/openapi.yaml against a real cluster, and runs the
// TypeScript example, whose client is generated from that file. It contains only tests.
package openapi
