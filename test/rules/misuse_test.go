package rules

import (
	"fmt"
	"io"
	"path/filepath"
	"reflect"
	"runtime"
	"testing"

	"github.com/dengine/dengine/launcher"
	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/node"
)

// When a required argument such as the context is nil, public functions must return an error or
// panic with a helpful message instead of dereferencing it.
func TestPublicAPIDoesNotDereferenceNilArguments(t *testing.T) {
	t.Parallel()
	lbConfig := lb.DefaultConfig()
	lbConfig.Listen, lbConfig.AdminListen = "127.0.0.1:0", "127.0.0.1:0"
	b, err := lb.New(lbConfig, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	launcherConfig := launcher.DefaultConfig()
	launcherConfig.Socket = filepath.Join(t.TempDir(), "s")

	// Arguments of these types get valid values, and all others are left zero.
	validArgs := make(map[reflect.Type]reflect.Value)
	for _, v := range []any{"n1", []byte("a"), 1, lbConfig, launcherConfig, launcher.DefaultLoadConfig()} {
		validArgs[reflect.TypeOf(v)] = reflect.ValueOf(v)
	}
	validArgs[reflect.TypeFor[io.Writer]()] = reflect.ValueOf(io.Discard) // some functions pass the writer straight to fmt

	call := func(what string, f reflect.Value) {
		defer func() {
			if p, ok := recover().(runtime.Error); ok {
				t.Errorf("%s panicked with %v, want a message that explains the misuse", what, p)
			}
		}()

		args := make([]reflect.Value, f.Type().NumIn())
		for i := range args {
			typ := f.Type().In(i)
			if args[i] = validArgs[typ]; !args[i].IsValid() {
				args[i] = reflect.Zero(typ)
			}
		}
		if f.Type().IsVariadic() {
			f.CallSlice(args)
		} else {
			f.Call(args)
		}
	}

	callMethods := func(v any) {
		value := reflect.ValueOf(v)
		for i := range value.NumMethod() {
			if name := value.Type().Method(i).Name; name != "Close" && name != "Collect" {
				call(fmt.Sprintf("%T.%s", v, name), value.Method(i))
			}
		}
	}

	callMethods(b)
	for what, f := range map[string]any{
		"node.Open":            node.Open,
		"launcher.Demo":        launcher.Demo,
		"launcher.Load":        launcher.Load,
		"launcher.Logs":        launcher.Logs,
		"launcher.Run":         launcher.Run,
		"launcher.SendCommand": launcher.SendCommand,
		"launcher.Status":      launcher.Status,
		"launcher.Wait":        launcher.Wait,
		"launcher.Watch":       launcher.Watch,
	} {
		call(what, reflect.ValueOf(f))
	}
}
