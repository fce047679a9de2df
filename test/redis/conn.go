package redis

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// A Conn is a minimal client that never retries.
type Conn struct {
	net.Conn
	Timeout time.Duration // for each command
	reader  *bufio.Reader
}

// Dial connects to a server, a Sentinel or a balancer and logs in. The timeout also applies to each command.
func Dial(addr string, timeout time.Duration) (*Conn, error) {
	conn, err := net.DialTimeout("tcp", addr, timeout)
	if err != nil {
		return nil, err
	}

	c := &Conn{Conn: conn, Timeout: timeout, reader: bufio.NewReader(conn)}
	if _, err := c.Do("AUTH " + Password); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// Do runs a command on a new connection; see Conn.Do.
func Do(addr, command string) (string, error) {
	c, err := Dial(addr, harness.WaitTimeout)
	if err != nil {
		return "", err
	}
	defer c.Close()
	return c.Do(command)
}

// Do runs a command, written as for redis-cli, and returns the reply. An array has one element per line.
func (c *Conn) Do(command string) (string, error) {
	_ = c.SetDeadline(time.Now().Add(c.Timeout))
	if _, err := io.WriteString(c, command+"\r\n"); err != nil {
		return "", err
	}
	return c.readReply()
}

func (c *Conn) readReply() (string, error) {
	line, err := c.reader.ReadString('\n')
	if err != nil {
		return "", err
	}
	kind, text := line[0], strings.TrimSpace(line[1:])
	size, _ := strconv.Atoi(text) // only strings and arrays have one

	switch {
	case kind == '-':
		return "", fmt.Errorf("the server answered %s", text)
	case kind != '$' && kind != '*':
		return text, nil
	case size < 0:
		return "", nil
	case kind == '$':
		value := make([]byte, size+len("\r\n"))
		_, err := io.ReadFull(c.reader, value)
		return string(value[:size]), err
	}

	elements := make([]string, size)
	for i := range elements {
		if elements[i], err = c.readReply(); err != nil {
			return "", err
		}
	}
	return strings.Join(elements, "\n"), nil
}
