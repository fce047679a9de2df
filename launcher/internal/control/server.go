package control

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/launcher/internal/report"
	"go.uber.org/zap"
)

// shutdownTimeout is how long Close waits for in-flight requests.
const shutdownTimeout = 2 * time.Second

// DefaultTarget is the placeholder sent when the user does not specify a process.
const DefaultTarget = "-"

// Cluster executes the commands that the server receives. If it returns an error with a Code()
// string method, that code is included in the response.
type Cluster interface {
	Status() report.Status
	PageStatus() report.PageStatus

	// RunAction applies an action to target, a comma-separated list of processes. It waits for the
	// action to take effect and returns a message for the user. Any resulting events are attributed
	// to cause.
	RunAction(ctx context.Context, cause, action, target string, delay time.Duration) (string, error)

	// RequestShutdown initiates shutdown without waiting for it to finish.
	RequestShutdown()
}

// response is the JSON reply to a command. On failure, Error holds a machine-readable code.
type response struct {
	Error   string `json:"error,omitempty"`
	Message string `json:"message"`
}

// A Server handles requests on the control socket.
type Server struct {
	cluster Cluster
	log     *zap.Logger
	http    *http.Server
	wg      sync.WaitGroup
	done    chan struct{} // closed by Close
}

// Serve handles requests on socket in the background until Close is called.
func Serve(socket *Socket, c Cluster, log *zap.Logger) *Server {
	s := &Server{cluster: c, log: log.Named("control"), done: make(chan struct{})}

	mux := http.NewServeMux()
	mux.HandleFunc("GET /status", func(w http.ResponseWriter, _ *http.Request) {
		status := c.Status()
		status.Socket = socket.link
		s.respond(w, http.StatusOK, status)
	})
	mux.HandleFunc("GET /page", func(w http.ResponseWriter, _ *http.Request) {
		s.respond(w, http.StatusOK, c.PageStatus())
	})
	mux.HandleFunc("POST /processes/{name}/{action}", s.serveAction)

	s.http = &http.Server{Handler: mux, ReadHeaderTimeout: 5 * time.Second, ErrorLog: zap.NewStdLog(s.log)}
	for _, ln := range socket.listeners {
		s.wg.Go(func() {
			err := s.http.Serve(connlimit.New(ln, connlimit.Unbounded, s.log))
			if !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
				s.log.Error("control socket failed", zap.Error(err))
			}
		})
	}
	return s
}

// Close replies to any pending down command, gives in-flight requests a moment to finish and then
// closes all connections.
func (s *Server) Close() {
	close(s.done)
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	if err := s.http.Shutdown(ctx); err != nil {
		s.http.Close()
	}
	s.wg.Wait()
}

func (s *Server) serveAction(w http.ResponseWriter, r *http.Request) {
	action := r.PathValue("action")
	name := r.PathValue("name")
	query := r.URL.Query()
	s.log.Info("received a command", zap.String("action", action), zap.String("process", name))

	if action == "down" {
		s.cluster.RequestShutdown()
		select {
		case <-s.done:
			s.respond(w, http.StatusOK, response{Message: "cluster stopped"})
		case <-r.Context().Done():
		}
		return
	}

	delay, err := time.ParseDuration(cmp.Or(query.Get("by"), "0"))
	if err != nil {
		s.respondError(w, err)
		return
	}
	cause := "a button on the balancer's page"
	if command := query.Get("command"); command != "" {
		cause = "`" + command + "`"
	}

	message, err := s.cluster.RunAction(r.Context(), cause, action, name, delay)
	if err != nil {
		s.respondError(w, err)
		return
	}
	s.respond(w, http.StatusOK, response{Message: message})
}

func (s *Server) respondError(w http.ResponseWriter, err error) {
	failure := response{"failed", err.Error()}
	var coded interface{ Code() string }
	if errors.As(err, &coded) {
		failure.Error = coded.Code()
	}
	s.respond(w, http.StatusConflict, failure)
}

func (s *Server) respond(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	if err := json.NewEncoder(w).Encode(v); err != nil {
		s.log.Debug("response not sent", zap.Error(err))
	}
}
