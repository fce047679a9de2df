package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"maps"
	"net/http"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/dengine/dengine/client"
)

// A web service with live settings, a counter and a lock. It shuts down gracefully on SIGTERM.
func Example() {
	if err := runShop(); err != nil {
		log.Fatal(err)
	}
}

type shop struct {
	db       *client.Client
	settings atomic.Pointer[map[string]client.Item]
}

func runShop() error {
	db, err := client.New(client.Config{})
	if err != nil {
		return err
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	s := &shop{db: db}
	s.settings.Store(&map[string]client.Item{}) // use the defaults until the settings have loaded

	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", s.greet)
	mux.HandleFunc("POST /report", s.report)
	server := &http.Server{Addr: "127.0.0.1:3000", Handler: mux}

	failed := make(chan error, 2)
	go func() { failed <- s.watchSettings(ctx) }()
	go func() { failed <- server.ListenAndServe() }()
	err = <-failed
	if ctx.Err() == nil {
		return err
	}

	// Let in-flight requests finish and release their locks.
	return server.Shutdown(context.Background())
}

// watchSettings keeps the settings up to date until ctx is done.
func (s *shop) watchSettings(ctx context.Context) error {
	for items, err := range s.db.Watch(ctx, "shop/settings/") {
		if err != nil {
			return err
		}
		settings := maps.Clone(items) // Watch updates items in place
		s.settings.Store(&settings)
	}
	return nil
}

func (s *shop) greet(w http.ResponseWriter, r *http.Request) {
	visits, err := s.db.Add(r.Context(), "shop/visits", 1)
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}

	greeting := "Hello"
	if item, ok := (*s.settings.Load())["shop/settings/greeting"]; ok {
		greeting = item.Value
	}
	fmt.Fprintf(w, "%s, visitor %d\n", greeting, visits)
}

func (s *shop) report(w http.ResponseWriter, r *http.Request) {
	lock, err := s.db.TryLock(r.Context(), "shop/report", 10*time.Second)
	if errors.Is(err, client.ErrLockHeld) {
		http.Error(w, "a report is being written", http.StatusConflict)
		return
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	defer lock.Release()

	now := time.Now().Format(time.RFC3339)
	if _, err := s.db.Do(lock.Context, lock.Check(), client.Put("shop/report", now, 0)); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "the report is written")
}
