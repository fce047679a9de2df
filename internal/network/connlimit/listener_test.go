package connlimit

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
)

// fakeListener returns each of errs from Accept in turn, and succeeds after that.
type fakeListener struct {
	errs   []error // a nil error means success
	closed chan struct{}
}

func (l *fakeListener) Accept() (net.Conn, error) {
	select {
	case <-l.closed:
		return nil, net.ErrClosed
	default:
	}

	var err error
	if len(l.errs) > 0 {
		err, l.errs = l.errs[0], l.errs[1:]
	}
	if err != nil {
		return nil, &net.OpError{Op: "accept", Err: os.NewSyscallError("accept4", err)}
	}
	return &fakeConn{}, nil
}

func (l *fakeListener) Close() error {
	close(l.closed)
	return nil
}

func (l *fakeListener) Addr() net.Addr { return &net.TCPAddr{} }

// fakeConn releases itself as soon as it is evicted.
type fakeConn struct {
	Client
	net.Conn
	listener *Listener
	evicted  bool
}

func (c *fakeConn) CloseSoon() {
	c.evicted = true
	c.listener.Release(&c.Client)
}

func newTestListener(limit int, errs ...error) (*Listener, *observer.ObservedLogs) {
	core, logs := observer.New(zapcore.DebugLevel)
	return New(&fakeListener{errs: errs, closed: make(chan struct{})}, limit, zap.New(core)), logs
}

// admit connects a new client from a unique address.
func admit(l *Listener) (c *fakeConn, admitted bool) {
	return admitFrom(l, fmt.Sprint("10.0.0.", uint64(l.Open())+l.Evicted()))
}

func admitFrom(l *Listener, addr string) (c *fakeConn, admitted bool) {
	c = &fakeConn{listener: l}
	return c, l.Admit(&c.Client, c, netip.MustParseAddr(addr))
}

// Accept retries temporary errors and logs them at most once a minute.
func TestAcceptRetriesTemporaryErrors(t *testing.T) {
	t.Parallel()
	for _, e := range []syscall.Errno{
		syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM, syscall.ECONNABORTED,
		syscall.EPROTO, syscall.ENETUNREACH, syscall.EHOSTDOWN, syscall.EPERM,
	} {
		t.Run(e.Error(), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				errs := make([]error, 500)
				for i := range errs {
					errs[i] = e
				}
				l, logs := newTestListener(Unbounded, errs...)

				c, err := l.Accept()
				if err != nil {
					t.Fatalf("Accept: %v", err)
				}
				if c == nil {
					t.Fatal("Accept returned a nil connection")
				}

				if err := l.Close(); err != nil {
					t.Error(err)
				}
				if n := logs.Len(); n != 1 {
					t.Errorf("listener logged %d warnings for 500 temporary errors, want 1: %v", n, logs.All())
				}
			})
		})
	}
}

func TestWarningSuggestsMaxConnectionsOnlyIfConfigurable(t *testing.T) {
	t.Parallel()
	for _, setting := range []string{"", "max-connections"} {
		l, logs := newTestListener(Unbounded, syscall.EMFILE)
		l.Setting = setting
		if _, err := l.Accept(); err != nil {
			t.Fatal(err)
		}

		hint := fmt.Sprint(logs.All()[0].ContextMap()["remedy"])
		if got, want := strings.Contains(hint, "max-connections"), setting != ""; got != want {
			t.Errorf("setting %q: advice %q mentions max-connections = %t, want %t", setting, hint, got, want)
		}
	}
}

func TestAcceptReturnsPermanentErrors(t *testing.T) {
	t.Parallel()
	for _, e := range []error{syscall.EBADF, syscall.EINVAL, syscall.ENOTSOCK, net.ErrClosed, io.EOF} {
		l, _ := newTestListener(Unbounded, e)
		if _, err := l.Accept(); !errors.Is(err, e) {
			t.Errorf("Accept error = %v, want %v", err, e)
		}
	}
}

// exhaustedListener is out of file descriptors for as long as it is open.
type exhaustedListener struct{ net.Listener }

func (l exhaustedListener) Accept() (net.Conn, error) {
	if _, err := l.Listener.Accept(); err != nil {
		return nil, err
	}
	return nil, syscall.EMFILE
}

func TestAcceptStopsRetryingWhenListenerIsClosed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// The error has to persist, because Accept may retry while Close is in progress.
		l, _ := newTestListener(Unbounded)
		l.Listener = exhaustedListener{l.Listener}

		acceptErr := make(chan error, 1)
		go func() {
			_, err := l.Accept()
			acceptErr <- err
		}()
		synctest.Wait()

		start := time.Now()
		_ = l.Close()
		if err := <-acceptErr; !errors.Is(err, net.ErrClosed) {
			t.Errorf("Accept error = %v, want net.ErrClosed", err)
		}
		if took := time.Since(start); took > 0 {
			t.Errorf("Accept took %v to return after Close, want no delay", took)
		}
	})
}

func TestIdleConnectionIsEvictedWhenFileDescriptorsRunOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, _ := newTestListener(Unbounded, syscall.EMFILE)
		first, _ := admit(l)
		time.Sleep(time.Second)
		second, _ := admit(l)

		if _, err := l.Accept(); err != nil {
			t.Fatal(err)
		}
		if !first.evicted {
			t.Error("the older idle connection was not evicted when file descriptors ran out")
		}
		if second.evicted {
			t.Error("running out of file descriptors evicted the newer connection, want it kept")
		}
		_ = l.Close()
	})
}

// Eviction order depends on idle time rather than on when a connection was accepted. Busy
// connections are never evicted.
func TestLongestIdleConnectionIsEvictedFirst(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const limit = 20
		l, logs := newTestListener(limit)
		var conns []*fakeConn
		for range limit {
			c, _ := admit(l)
			conns = append(conns, c)
		}
		for i := range conns { // the last connection becomes idle first
			time.Sleep(time.Second)
			if c := conns[limit-1-i]; c.SetBusy() && i%2 == 0 {
				c.SetIdle(time.Now())
			}
		}

		for i := limit - 1; i > 0; i -= 2 {
			added, ok := admit(l)
			if !ok {
				t.Fatalf("new connection was refused, want it to evict connection %d", i)
			}
			if !added.SetBusy() {
				t.Fatalf("new connection was evicted instead of connection %d", i)
			}
			for j, c := range conns {
				if want := j >= i && j%2 == 1; c.evicted != want {
					t.Errorf("after making room by evicting connection #%d, the evicted flag of #%d is %t, want %t", i, j, c.evicted, want)
				}
			}
		}

		if _, ok := admit(l); ok {
			t.Error("new connection was admitted at the limit although all others were busy")
		}
		if got := l.Open(); got != limit {
			t.Errorf("%d connections are open after the evictions, want %d", got, limit)
		}
		if conns[limit-1].SetBusy() {
			t.Error("SetBusy returned true for an evicted connection")
		}

		_ = l.Close()
		if n := logs.Len(); n != 1 {
			t.Errorf("listener logged %d warnings after reaching its connection limit, want 1", n)
		}
	})
}

// A new connection gets time to send a request before it can be evicted, no matter how many others
// are waiting.
func TestNewConnectionHasGracePeriodBeforeEviction(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, _ := newTestListener(1)
		admit(l)

		for range 10 {
			start := time.Now()
			if _, ok := admit(l); !ok {
				t.Error("new connection was refused at the limit, want it admitted after the grace period")
			}
			if took := time.Since(start); took != minIdle {
				t.Errorf("admitting a connection at the limit took %v, want the grace period of %v", took, minIdle)
			}
		}
		_ = l.Close()
	})
}

// Above three quarters of the limit, the address with the most connections can only evict its own,
// even if others have been idle for longer. It can only block the accept queue briefly.
func TestConnectionFloodFromOneIPCannotStarveOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const limit = 40
		l, _ := newTestListener(limit)
		quiet, _ := admitFrom(l, "10.0.0.2")

		start := time.Now()
		var hostile []*fakeConn
		for range 1000 {
			if c, ok := admitFrom(l, "10.0.0.1"); ok {
				hostile = append(hostile, c)
			}
		}
		if quiet.evicted {
			t.Error("a connection flood from one address evicted another address's connection")
		}
		if got, want := l.Open(), limit*3/4; got != want {
			t.Errorf("%d connections are open after a flood from one address, want %d", got, want)
		}
		if took := time.Since(start); took > 2*minIdle {
			t.Errorf("a connection flood from one address blocked the listener for %v, want at most %v", took, 2*minIdle)
		}

		time.Sleep(time.Second)
		if _, ok := admitFrom(l, "10.0.0.1"); !ok {
			t.Error("a client at its connection limit could not replace its own idle connection")
		}
		if quiet.evicted {
			t.Error("a client at its connection limit evicted another client's connection, not its own")
		}

		for _, c := range hostile {
			c.SetBusy()
		}
		for i := l.Open(); i < limit; i++ {
			if _, ok := admitFrom(l, "10.0.0.3"); !ok {
				t.Errorf("connection %d from a well-behaved address was refused below the limit", i)
			}
		}

		for _, c := range hostile {
			c.SetIdle(time.Now())
		}
		time.Sleep(time.Second)
		before := l.evicted.Load()
		if _, ok := admitFrom(l, "10.0.0.1"); !ok {
			t.Error("connection was refused at the limit, want it to evict an idle one")
		}
		if got := l.evicted.Load() - before; got != 1 {
			t.Errorf("evicted %d connections at the limit, want 1", got)
		}
		_ = l.Close()
	})
}

// Some descriptors are reserved for other purposes, but Clamp always allows at least one
// connection.
func TestConnectionLimitStaysBelowOpenFileLimit(t *testing.T) {
	t.Parallel()
	for files, want := range map[int]int{300: 164, 1024: 555, 65536: 56320, 1 << 30: 1<<30 - 1024 - 1<<27} {
		if got := MaxClientConns(files); got != want {
			t.Errorf("MaxClientConns(%d) = %d, want %d", files, got, want)
		}
	}

	for _, tc := range []struct{ requested, available, want, wantWarnings int }{
		{65536, 640, 640, 1},
		{100, 640, 100, 0},
		{100, -3, 1, 1},
	} {
		core, logs := observer.New(zapcore.DebugLevel)
		if got := Clamp(tc.requested, tc.available, "max-connections", zap.New(core)); got != tc.want {
			t.Errorf("Clamp(%d, %d) = %d, want %d", tc.requested, tc.available, got, tc.want)
		}
		if got := logs.Len(); got != tc.wantWarnings {
			t.Errorf("Clamp(%d, %d) logged %d warnings, want %d", tc.requested, tc.available, got, tc.wantWarnings)
		}
	}
}
