package server

import (
	"bytes"
	"fmt"
	"net/http"
	"runtime/pprof"
	"strings"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
)

// cpuProfileDuration is how long a CPU profile runs.
const cpuProfileDuration = 10 * time.Second

// serveProfile serves a profile for "go tool pprof". We avoid net/http/pprof because merely
// importing it would expose the profiles in any application that serves http.DefaultServeMux.
func (a *adminServer) serveProfile(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("name")
	var profile bytes.Buffer
	switch builtin := pprof.Lookup(name); {
	case builtin != nil:
		_ = builtin.WriteTo(&profile, 0) // writing to a bytes.Buffer cannot fail
	case name != "cpu":
		names := []string{"cpu"}
		for _, p := range pprof.Profiles() {
			names = append(names, p.Name())
		}
		writeError(w, http.StatusBadRequest, "bad_request",
			fmt.Sprintf("there is no profile %.100q: want %s", name, strings.Join(names, ", ")))
		return
	default:
		if err := pprof.StartCPUProfile(&profile); err != nil {
			writeError(w, http.StatusConflict, "profile_under_way",
				a.node.Explain("a CPU profile is already in progress; try again in 10 s", err))
			return
		}
		clock.Sleep(a.node.Context(), cpuProfileDuration)
		pprof.StopCPUProfile()
	}

	w.Header().Set("Content-Type", "application/octet-stream")
	_, _ = w.Write(profile.Bytes()) // fails only if the client has disconnected
}
