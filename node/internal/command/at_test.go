package command

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
)

// Without --at, a command either finds a dengine-up node or suggests a value for the flag.
func TestFindNode(t *testing.T) {
	healthPort := func(id string, isReady bool) string {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, `{"id":%q,"ready":%t,"data_dir":"/up/%s"}`, id, isReady, id)
		}))
		t.Cleanup(s.Close)
		return s.Listener.Addr().String()
	}
	dead, unready, ready := "127.0.0.1:1", healthPort("n2", false), healthPort("n3", true)

	for _, c := range []struct {
		name               string
		addrs              []string
		use                purpose
		url, want, wantErr string
	}{
		{name: "prefers a ready node", addrs: []string{dead, unready, ready}, use: toInspect, want: ready},
		{name: "falls back to an unready node", addrs: []string{dead, unready}, use: toInspect, want: unready},
		{name: "backup uses the data directory", addrs: []string{unready, ready}, use: toBackUp, want: "/up/n3"},
		{name: "changes require --at", addrs: []string{ready}, use: toChange, wantErr: "add --at /up/n3"},
		{name: "DENGINE_URL requires --at", addrs: []string{ready}, use: toBackUp, url: "db.test:8080", wantErr: "add --at /up/n3"},
		{name: "fails if no node responds", addrs: []string{dead}, use: toInspect, wantErr: "set --at to"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Setenv("DENGINE_URL", c.url)
			got, err := findNode(t.Context(), c.addrs, c.use)
			checkError(t, "findNode", err, c.wantErr)
			if got != c.want {
				t.Errorf("findNode = %q, want %q", got, c.want)
			}
		})
	}
}
