package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/internal/program/logs"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/httpapi"
	"github.com/dengine/dengine/node/internal/input"
	"github.com/dengine/dengine/node/internal/memlimit"
	"github.com/dengine/dengine/node/internal/routes"
	"github.com/dengine/dengine/node/internal/tasks"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// Config has the settings of the ports. Start from DefaultConfig.
type Config struct {
	Listen       string // host:port of the API; port 0 picks a free port, and an empty address opens none
	HealthListen string // host:port of the health port, likewise
	// Connections is the maximum number of connections to the API; 0 derives it from the node's memory
	// limit. It is lower if the process may open too few files.
	Connections int
	// AllowedHosts are the names that the ports accept in the Host header, in addition to localhost and
	// addresses; empty for all.
	AllowedHosts []string
	KVAPI        bool // serve /kv in a program with a Setup, even without tokens
	// Setup, if it is not nil, adds a program's routes before the ports open. The data then belongs
	// to the program, whether it has routes or not, so /kv is closed unless tokens or KVAPI open it.
	Setup func(*Server)
}

// DefaultConfig returns the standard ports on the loopback address.
func DefaultConfig() Config {
	return Config{
		Listen:       "127.0.0.1:8081",
		HealthListen: "127.0.0.1:10001",
	}
}

// Validate returns an error that names the first setting that cannot be used, and its value.
func (c Config) Validate() error {
	if c.Connections < 0 {
		return fmt.Errorf("max connections is %d: must be at least 1, or 0 to derive it from the memory limit", c.Connections)
	}
	return cmp.Or(input.CheckListen("HTTP", c.Listen), input.CheckListen("health", c.HealthListen))
}

// Server is a node with its HTTP ports. Open returns one.
type Server struct {
	Node   *engine.Node  // Server.Close closes it
	API    *httpapi.API  // nil until Config.Setup has returned
	Routes *routes.Table // of the program
	Tasks  *tasks.Group  // of the program
	// Metrics has the metrics of the node and of the program, but not those of the process.
	Metrics *prometheus.Registry

	apiPort *httpserver.Server // nil if the API has no port
	socket  *httpserver.Server // see openSocket; nil if Open failed early
	health  *httpserver.Server // nil if there is no health port
	admin   *adminServer       // nil if Open failed early

	// Once serving is done, application handlers are abandoned, and each mux closes as soon as its
	// requests have been answered.
	serving    context.Context
	endServing context.CancelFunc

	group     sync.WaitGroup // of the servers
	closeOnce func() error   // calls close, and returns its result from then on

	flushLog func() // logs the last counts of repeated messages
}

// Open starts a node, and serves it over HTTP. The ports answer while the node still loads its log:
// the health port reports that the node is starting. log may be nil.
func Open(nodeConfig engine.Config, cfg Config, log *zap.Logger) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("settings: %w", err)
	}
	log, flushLog := logs.Summarise(cmp.Or(log, zap.NewNop()))
	table := routes.NewTable()
	nodeConfig.HasRoutes = table.HasRoutes
	n, err := engine.New(nodeConfig, log)
	if err != nil {
		return nil, err
	}
	s := &Server{
		Node:     n,
		Routes:   table,
		Tasks:    tasks.NewGroup(n.Context(), n.Log()),
		Metrics:  prometheus.NewRegistry(),
		flushLog: flushLog,
	}
	s.closeOnce = sync.OnceValue(s.close)
	s.serving, s.endServing = context.WithCancel(context.Background())
	apiConfig := httpapi.Config{Security: n.Security()}
	if cfg.Setup != nil {
		apiConfig.IsKVClosed = !cfg.KVAPI && n.Security().Tokens == nil
		cfg.Setup(s)
	}
	apiConfig.Program = s.Routes.Seal(s.serving, n, s.Tasks)
	s.API = httpapi.New(s.serving, n, apiConfig)
	err = s.open(cfg, n.Log())
	if err == nil {
		err = n.Start()
	}
	if err != nil {
		n.Group.Drain() // the program's tasks have nothing to finish, so Close must not wait for them
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Server) open(cfg Config, log *zap.Logger) error {
	security := s.Node.Security()
	security.API = access.API{Listen: cfg.Listen, Hosts: cfg.AllowedHosts}
	nodeConfig := s.Node.Config()
	self, _ := nodeConfig.Member(nodeConfig.ID)
	input.WarnIfUnreachable(log, "http-listen", cfg.Listen, self.HTTP)
	input.WarnIfUnreachable(log, "health-listen", cfg.HealthListen, self.Health)
	healthLn, err := listen(cfg.HealthListen, "health")
	if err != nil {
		return err
	}
	tlsConfig := security.Certs.Server()
	if healthLn != nil {
		// The port also accepts plain connections, because Kubernetes and cloud balancers have no
		// certificates.
		s.health = httpserver.NewForOperators(healthLn, httpserver.OperatorConfig{
			Conns: memlimit.OtherConns(nodeConfig.MemoryBytes),
			Hosts: cfg.AllowedHosts,
			TLS:   tlsConfig,
			Mode:  certs.Both,
		}, log.Named("health"))
	}
	apiLn, err := listen(cfg.Listen, "HTTP")
	if err != nil {
		return err
	}
	if apiLn != nil {
		limits := httpapi.DefaultLimits(nodeConfig)
		limits.Hosts = cfg.AllowedHosts
		room := connlimit.ForClients(connlimit.Files())
		conns := cfg.Connections
		if conns == 0 {
			conns = defaultConns(nodeConfig.MemoryBytes, tlsConfig != nil, log)
		}
		limits.Conns = connlimit.Fit(conns, room, "max-connections", log)
		s.apiPort = s.API.NewServer(apiLn, httpserver.Config{
			Limits:    limits,
			IdleGrace: idleGrace,
			TLS:       tlsConfig,
			TLSOnly:   security.TLS == certs.On,
		}, log.Named("api"))
		security.API.Plain = func() uint64 { return s.apiPort.Stats().Plain }
		s.serve("HTTP", s.apiPort, s.API)
	}
	if err := s.openSocket(log.Named("socket")); err != nil {
		return err
	}
	if err := s.registerMetrics(); err != nil {
		return err
	}
	if s.health != nil {
		handler := healthHandler(s.Node, log.Named("health"), uncheckedCollector{s.Metrics})
		s.serve("health", s.health, httpserver.OperatorHandler(handler.Serve))
	}
	return s.openAdmin(log.Named("admin"))
}

// defaultConns returns the default of Config.Connections for a memory limit, and logs it if the memory
// is too small for the usual number.
func defaultConns(memory uint64, hasTLS bool, log *zap.Logger) int {
	usual := httpserver.DefaultLimits().Conns
	conns := min(usual, memlimit.ClientConns(memory, hasTLS))
	if conns < usual {
		log.Info("max-connections is derived from the memory limit", zap.Int("connections", conns), zap.Uint64("memory", memory))
	}
	return conns
}

// idleGrace is how long an idle connection stays open when the node closes, so that a request which
// is on its way gets a response.
const idleGrace = 100 * time.Millisecond

// listen opens a port. It returns nil for an empty address.
func listen(addr, port string) (net.Listener, error) {
	if addr == "" {
		return nil, nil
	}
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("open the %s port: %w", port, err)
	}
	return ln, nil
}

// serve serves a port in a goroutine. If that fails, the node stops, so that others take over.
func (s *Server) serve(port string, server *httpserver.Server, h httpserver.Handler) {
	s.group.Go(func() {
		if err := server.Serve(h); err != nil {
			s.Node.Group.Fail(fmt.Errorf("the %s port failed: %w", port, err))
		}
	})
}

// Addr returns the address of the API, or "" if it has no port.
func (s *Server) Addr() string {
	if s.apiPort == nil {
		return ""
	}
	return s.apiPort.Addr().String()
}

// HealthAddr returns the address of the health port, or "" if there is none.
func (s *Server) HealthAddr() string {
	if s.health == nil {
		return ""
	}
	return s.health.Addr().String()
}

// These are the times for which Close waits for clients. If the node has failed, the time is short,
// because other nodes cannot replace it until it has stopped.
const (
	closeTimeout = 5 * time.Second
	failTimeout  = 200 * time.Millisecond
)

// Close closes the ports and the node. It can be called more than once. First, the program's tasks
// finish while the node still serves them. Then the node is drained (see consensus.Group.Drain), the
// API and the admin ports send their last responses and close, the node closes, and the tasks of the
// last requests finish: requests can start tasks until the API port has closed. The health port is
// last, so that it reports the state until the end.
func (s *Server) Close() error { return s.closeOnce() }

// Crash stops the node as if its process had died: requests in progress get no response, tasks cannot
// finish their writes, and the leadership is not transferred. The error is that of Close.
func (s *Server) Crash() error {
	if s.apiPort != nil {
		s.apiPort.Abort()
	}
	s.Node.Group.Fail(consensus.ErrCrashed)
	return s.Close()
}

func (s *Server) close() error {
	defer s.flushLog()
	s.Tasks.Stop()
	s.Node.Group.Drain()
	timeout := closeTimeout
	if s.Node.Err() != nil {
		timeout = failTimeout
	}
	var errs []error
	// await runs a step that waits for clients. A timeout is not an error: slow clients lose their
	// connections in the next step.
	await := func(step func(context.Context) error) {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		if err := step(ctx); ctx.Err() == nil {
			errs = append(errs, err)
		}
	}
	if s.apiPort != nil {
		await(s.apiPort.Shutdown)
	}
	if s.socket != nil {
		await(s.socket.Shutdown)
		// The node still locks the directory. If this fails, the next start removes the file.
		_ = os.Remove(filepath.Join(s.Node.Config().DataDir, admin.KVSocket))
	}
	s.endServing()
	s.admin.close(timeout)
	errs = append(errs, s.Node.Close())
	if s.socket != nil {
		errs = append(errs, s.socket.Close())
	}
	if s.apiPort != nil {
		await(s.apiPort.AwaitTunnels)
		errs = append(errs, s.apiPort.Close())
	}
	if s.Node.Err() == nil {
		s.Tasks.Finish()
	}
	if s.health != nil {
		await(s.health.Shutdown)
		errs = append(errs, s.health.Close())
	}
	s.group.Wait()
	return errors.Join(errs...)
}
