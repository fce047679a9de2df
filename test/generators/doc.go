// Package generators checks that the clients generated from docs/reference/openapi.yaml work against
// a real cluster. Run it with "make generators", which first builds them with build.sh. Each
// generator has a program in testdata, and all the programs take the same steps.
package generators
