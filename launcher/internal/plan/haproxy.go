package plan

import (
	"fmt"
	"net"
	"strings"
)

// bestHAProxy has the settings of deploy/proxies/haproxy.cfg, whose comments explain
// them. HAProxy sends requests to all nodes, and repeats a write with an Idempotency-Key.
const bestHAProxy = `    tune.bufsize 131072

defaults
    mode http
    timeout http-request 10s
    timeout client 30s
    timeout connect 500ms
    timeout server 1s
    timeout check 300ms
    retries 10
    retry-on conn-failure empty-response junk-response response-timeout 503 504
    option redispatch 1
    option http-buffer-request
    option forwardfor

frontend service
    bind %s
    http-request deny deny_status 404 if { path /primary }
    default_backend nodes

backend nodes
    acl is_read method GET HEAD OPTIONS
    acl is_waiting url_param(wait) -m found
    acl is_large req.body_size gt 110000
    acl has_key req.hdr(Idempotency-Key) -m found
    stick-table type integer size 1 store gpc0,gpc0_rate(10s)
    http-request track-sc0 int(0)
    acl has_room sc0_gpc0_rate lt 8000
    acl counts_key sc0_inc_gpc0 ge 0
    http-request set-header Idempotency-Key %%[uuid()] if !is_read !is_large !has_key has_room counts_key
    http-request disable-l7-retry if is_large || !is_read !has_key
    http-request set-timeout server 30s if is_waiting || is_large || !is_read !has_key
    http-after-response set-header Dengine-Outcome unknown if !is_read { status 502:504 }
    http-after-response del-header Dengine-Outcome if { status 200 }
    balance roundrobin
    option allbackups
    option httpchk
    http-check send meth GET uri-lf /%%[srv_name,field(2,.)]
    default-server inter 100ms rise 1 fall 2
`

// programRoutes protects the routes of an unknown program, which may be slow, and may ignore an
// Idempotency-Key.
const programRoutes = `    acl is_api path_reg ^/kv(/|$)
    http-request disable-l7-retry if !is_api !is_read
    http-request set-timeout server 60s if !is_api
`

// plainHAProxy has the settings of testdata/haproxy.cfg. HAProxy sends writes to the node whose
// /primary responds with 200, and repeats nothing.
const plainHAProxy = `
defaults
    mode http
    timeout connect 5s
    timeout client 30s
    timeout server 30s

frontend kv
    bind %s
    acl is_write method POST PUT DELETE
    use_backend leader if is_write
    default_backend all_nodes

backend leader
    option httpchk GET /primary
    http-check expect status 200
`

// haproxyConfig returns the configuration for the balancer HAProxy or PlainHAProxy.
func haproxyConfig(p Plan) string {
	var b strings.Builder
	b.WriteString(`# Written by dengine-up, which overwrites changes at the next start.
global
    maxconn 4096
    # Warn, instead of refusing to start, if the open file limit is too low for maxconn.
    no strict-limits
    hard-stop-after 5s
`)
	certificate := ""
	if p.TLS {
		b.WriteString("    default-path config\n    ssl-load-extra-del-ext\n") // the key is in lb.key
		certificate = " ssl crt certs/lb/lb.crt"
	}
	writesBackend := "nodes"
	if p.BalancerKind == PlainHAProxy {
		writesBackend = "leader"
		fmt.Fprintf(&b, plainHAProxy, p.Balancer.HTTP+certificate)
		writeServers(&b, p, "", "")
		b.WriteString("\nbackend all_nodes\n    balance roundrobin\n")
		writeServers(&b, p, "", "")
	} else {
		fmt.Fprintf(&b, bestHAProxy, p.Balancer.HTTP+certificate)
		if p.Command != "" {
			b.WriteString(programRoutes)
		}
		writeServers(&b, p, ".readyz", "")
		writeServers(&b, p, ".livez", " backup fall 5")
	}
	fmt.Fprintf(&b, `
frontend admin
    bind %s
    http-request return status 503 if { path /readyz } { nbsrv(%s) eq 0 }
    http-request return status 200 if { path /livez /readyz }
    stats enable
    stats uri /
`, p.Balancer.Admin+certificate, writesBackend)
	return b.String()
}

// writeServers writes a line for each node, with a suffix for its name, and options at its end.
func writeServers(b *strings.Builder, p Plan, suffix, options string) {
	for _, n := range p.Nodes {
		encrypt := ""
		if p.TLS {
			encrypt = " ssl verify required ca-file certs/ca.crt verifyhost " + n.Name + ".node.dengine"
		}
		_, port, _ := net.SplitHostPort(n.Advertised.Health) // plan.New has made the address
		fmt.Fprintf(b, "    server %s%s %s%s check port %s%s\n", n.Name, suffix, n.Advertised.HTTP, encrypt, port, options)
	}
}
