package plan

import (
	"fmt"
	"net"
	"strings"
)

// haproxyConfig returns a configuration that sends writes to the node whose /primary responds with
// 200, and reads to the nodes whose /readyz does.
//
// While there is no leader, HAProxy rejects writes with 503, since it cannot hold them. It retries
// a write only if the connection to the node has failed.
func haproxyConfig(p Plan) string {
	var b strings.Builder
	var files, bind string
	if p.TLS {
		files = "\n    default-path config\n    ssl-load-extra-del-ext" // the key is in lb.key
		bind = " ssl crt certs/lb/lb.crt"
	}
	fmt.Fprintf(&b, `# Written by dengine-up, which overwrites changes at the next start.
global
    maxconn 4096
    hard-stop-after 5s%s

defaults
    mode http
    timeout connect 1s
    timeout client 60s
    timeout server 60s
    timeout http-request 10s
    timeout queue 10s
    timeout check 500ms
    retries 3
    option redispatch 1
    option forwardfor

frontend front
    bind %s%s
    acl is_write method POST PUT DELETE PATCH
    use_backend writes if is_write
    default_backend reads

backend writes
    retry-on conn-failure
    option httpchk
    http-check send meth GET uri /primary
    http-check expect status 200
    default-server inter 100ms rise 1 fall 1
`, files, p.Balancer.HTTP, bind)
	writeServers(&b, p)
	b.WriteString(`
backend reads
    balance roundrobin
    retry-on all-retryable-errors
    option httpchk
    http-check send meth GET uri /readyz
    http-check expect status 200
    default-server inter 100ms rise 1 fall 2
`)
	writeServers(&b, p)
	fmt.Fprintf(&b, `
frontend admin
    bind %s%s
    acl is_down nbsrv(writes) eq 0
    acl is_down nbsrv(reads) eq 0
    http-request return status 503 if { path /readyz } is_down
    http-request return status 200 if { path /livez /readyz }
    stats enable
    stats uri /
`, p.Balancer.Admin, bind)
	return b.String()
}

func writeServers(b *strings.Builder, p Plan) {
	for _, n := range p.Nodes {
		encrypt := ""
		if p.TLS {
			encrypt = " ssl verify required ca-file certs/ca.crt verifyhost " + n.Name + ".node.dengine"
		}
		_, port, _ := net.SplitHostPort(n.Advertised.Health) // plan.New has made the address
		fmt.Fprintf(b, "    server %s %s%s check addr %s port %s\n", n.Name, n.Advertised.HTTP, encrypt, host, port)
	}
}
