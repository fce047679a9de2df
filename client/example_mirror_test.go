package client_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"time"
)

// A service reads its settings from memory, and fails its health check if they may be out of date.
func ExampleClient_Mirror() {
	settings, err := db.Mirror(context.Background(), "settings/")
	if err != nil {
		log.Fatal(err)
	}
	defer settings.Close()

	http.HandleFunc("GET /", func(w http.ResponseWriter, _ *http.Request) {
		greeting, _ := settings.Get("settings/greeting")
		fmt.Fprintln(w, greeting.Value)
	})
	http.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		if time.Since(settings.Confirmed()) > 30*time.Second {
			http.Error(w, "the settings may be out of date", http.StatusServiceUnavailable)
		}
	})
	log.Print(http.ListenAndServe("localhost:8000", nil))
}

// A goroutine reacts to each new state, while others may read the same mirror.
func ExampleMirror_Snapshot() {
	backends, err := db.Mirror(context.Background(), "services/web/")
	if err != nil {
		log.Fatal(err)
	}
	defer backends.Close()

	for {
		state := backends.Snapshot()
		fmt.Println(len(state.Items), "backends")

		select {
		case <-state.Changed:
		case <-backends.Done():
			log.Print("the mirror stopped: ", backends.Err())
			return
		}
	}
}
