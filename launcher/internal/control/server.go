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

// closeGrace is how long Close waits for open responses.
const closeGrace = 2 * time.Second

// NoName is the target of an action for which the user has named no process.
const NoName = "-"

// Cluster carries out commands. An error with a method Code() string has a code for programs.
type Cluster interface {
	Status() report.Status
	// RunAction does something to the target: the name of a process, or several names separated by
	// commas. It returns what was done, once the effect is there. The events of the cluster name
	// the cause.
	RunAction(ctx context.Context, cause, action, target string, delay time.Duration) (string, error)
	Down() // asks for the end of the cluster
}

// response is the response to a command. Error has a code for programs if the command has failed.
type response struct {
	Error   string `json:"error,omitempty"`
	Message string `json:"message"`
}

// Server serves the control socket.
type Server struct {
	cluster Cluster
	log     *zap.Logger
	http    *http.Server
	served  sync.WaitGroup
	ended   chan struct{} // closed by Close
}

// Serve starts to serve the socket. Close must follow.
func Serve(socket *Socket, c Cluster, log *zap.Logger) *Server {
	s := &Server{cluster: c, log: log.Named("control"), ended: make(chan struct{})}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /status", func(w http.ResponseWriter, _ *http.Request) {
		s.respond(w, http.StatusOK, c.Status())
	})
	mux.HandleFunc("POST /processes/{name}/{action}", s.serveAction)
	s.http = &http.Server{Handler: mux, ReadHeaderTimeout: 5 * time.Second, ErrorLog: zap.NewStdLog(s.log)}
	s.served.Go(func() {
		err := s.http.Serve(connlimit.New(socket.Listener, connlimit.Unbounded, s.log))
		if !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
			s.log.Error("control socket failed", zap.Error(err))
		}
	})
	return s
}

// Close responds to the down command, waits for open responses for a moment, and then closes all
// connections.
func (s *Server) Close() {
	close(s.ended)
	ctx, cancel := context.WithTimeout(context.Background(), closeGrace)
	defer cancel()
	if err := s.http.Shutdown(ctx); err != nil {
		s.http.Close()
	}
	s.served.Wait()
}

func (s *Server) serveAction(w http.ResponseWriter, r *http.Request) {
	action := r.PathValue("action")
	name := r.PathValue("name")
	query := r.URL.Query()
	s.log.Info("received a command", zap.String("action", action), zap.String("process", name))
	if action == "down" {
		s.cluster.Down()
		select {
		case <-s.ended:
			s.respond(w, http.StatusOK, response{Message: "cluster stopped"})
		case <-r.Context().Done():
		}
		return
	}
	delay, err := time.ParseDuration(cmp.Or(query.Get("by"), "0"))
	cause := "a button on the balancer's page"
	if typed := query.Get("command"); typed != "" {
		cause = "`" + typed + "`"
	}
	var message string
	if err == nil {
		message, err = s.cluster.RunAction(r.Context(), cause, action, name, delay)
	}
	if err == nil {
		s.respond(w, http.StatusOK, response{Message: message})
		return
	}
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
