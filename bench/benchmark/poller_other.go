//go:build !linux

package benchmark

import (
	"errors"
	"time"
)

var errNoEpoll = errors.New("the load generator requires Linux")

type pollEvent struct {
	Events uint32
	Fd     int32
}

const pollWritable = 1

// poller is a stub that lets the rest of the package compile without epoll.
type poller struct{ buf []byte }

func (*poller) open(int) error                          { return errNoEpoll }
func (*poller) dial(string, int) (*conn, error)         { return nil, errNoEpoll }
func (*poller) watchWrites(*conn, int, bool) error      { return errNoEpoll }
func (*poller) wait(time.Duration) ([]pollEvent, error) { return nil, errNoEpoll }
func (*poller) close()                                  {}
