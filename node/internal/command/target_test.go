package command

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
)

// Without --at, a command either finds a dengine-up node or suggests a value for the flag.
func TestCommandsLookForLocalNodeIfNoneIsSpecified(t *testing.T) {
	fakeHealthPort := func(id string, ready bool) string {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, `{"id":%q,"ready":%t,"data_dir":"/up/%s"}`, id, ready, id)
		}))
		t.Cleanup(s.Close)
		return s.Listener.Addr().String()
	}
	dead, unready, ready := "127.0.0.1:1", fakeHealthPort("n2", false), fakeHealthPort("n3", true)
	const noGuess = "DENGINE_URL only applies to kv and lock; set --at to"

	for _, tt := range []struct {
		name               string
		addrs              []string
		purpose            purpose
		url, want, wantErr string
	}{
		{name: "prefers a ready node", addrs: []string{dead, unready, ready}, purpose: toInspect, want: ready},
		{name: "falls back to an unready node", addrs: []string{dead, unready}, purpose: toInspect, want: unready},
		{name: "backup uses the data directory", addrs: []string{unready, ready}, purpose: toBackUp, want: "/up/n3"},
		{name: "changes require --at", addrs: []string{ready}, purpose: toChange, wantErr: "add --at /up/n3"},
		{name: "DENGINE_URL requires --at", addrs: []string{ready}, purpose: toBackUp, url: "db.test:8080", wantErr: noGuess},
		{name: "DENGINE_URL hides local nodes from changes", addrs: []string{ready}, purpose: toChange, url: "db.test:8080", wantErr: noGuess},
		{name: "DENGINE_URL hides local health ports", addrs: []string{ready}, purpose: toInspect, url: "db.test:8080", wantErr: noGuess},
		{name: "fails if no node responds", addrs: []string{dead}, purpose: toInspect, wantErr: "set --at to"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Setenv("DENGINE_URL", tt.url)
			got, err := findNode(t.Context(), tt.addrs, tt.purpose)
			checkError(t, "findNode", err, tt.wantErr)
			if got != tt.want {
				t.Errorf("findNode = %q, want %q", got, tt.want)
			}
		})
	}
}
