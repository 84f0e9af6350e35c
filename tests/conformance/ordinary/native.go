package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"conformance/internal/must"
)

// A nativeClient is kv-client, in the process of native/src/main.rs, which describes the protocol.
type nativeClient struct {
	process  *os.Process
	input    io.Writer
	lastID   atomic.Int64
	handlers sync.Map
}

// A handler receives the lines of one call.
type handler func(kind, rest string)

func newNativeClient(t *trial, nodes ...int) *nativeClient {
	child := exec.Command(nativeProgram())
	child.Stderr = os.Stderr
	child.Env = []string{"KVCTL_ENDPOINTS=" + strings.Join(t.Config(user, nodes...).Endpoints, ",")}
	if t.has(secured) {
		files := t.Dir() + "/" + user
		child.Env = append(child.Env, "KVCTL_TLS_CA="+t.Dir()+"/ca.crt", "KVCTL_TLS_CERT="+files+".crt", "KVCTL_TLS_KEY="+files+".key")
	}
	c, lines := &nativeClient{input: must.Get(child.StdinPipe())}, bufio.NewScanner(must.Get(child.StdoutPipe()))
	must.Do(child.Start())
	c.process = child.Process
	go func() {
		for lines.Scan() {
			id, line, _ := strings.Cut(lines.Text(), " ")
			kind, rest, _ := strings.Cut(line, " ")
			handle, _ := c.handlers.Load(id)
			handle.(handler)(kind, rest)
		}
		panic(fmt.Sprint("the native client has ended: ", child.Wait()))
	}()
	return c
}

// suspend stops the process, as Ctrl-Z or a debugger does.
func (c *nativeClient) suspend() (resume func()) {
	must.Do(c.process.Signal(syscall.SIGSTOP))
	return func() { must.Do(c.process.Signal(syscall.SIGCONT)) }
}

func (c *nativeClient) send(ctx context.Context, verb, key string, number int64, handle handler) {
	id, timeout := fmt.Sprint(c.lastID.Add(1)), patience
	if deadline, ok := ctx.Deadline(); ok {
		timeout = max(0, time.Until(deadline))
	}
	c.handlers.Store(id, handle)
	must.Get(fmt.Fprintln(c.input, id, timeout.Milliseconds(), verb, key, number))
}

func (c *nativeClient) call(ctx context.Context, verb, key string, number int64) (int64, error) {
	result := make(chan [2]string, 1)
	c.send(ctx, verb, key, number, func(kind, rest string) { result <- [2]string{kind, rest} })
	line := <-result
	if line[0] != "ok" {
		return 0, errors.New(line[1])
	}
	return strconv.ParseInt(line[1], 10, 64)
}

func (*nativeClient) name() string { return "kv-client" }

func (c *nativeClient) put(ctx context.Context, key string, size int) (int64, error) {
	return c.call(ctx, "put", key, int64(size))
}

func (c *nativeClient) read(ctx context.Context, key string) error {
	_, err := c.call(ctx, "read", key, 0)
	return err
}

func (c *nativeClient) lock(ctx context.Context, name string) error {
	_, err := c.call(ctx, "lock", name, lockSeconds)
	return err
}

func (c *nativeClient) hold(ctx context.Context, key string, lost *atomic.Bool) error {
	result, isHeld := make(chan error, 1), false
	c.send(ctx, "hold", key, leaseSeconds, func(kind, rest string) {
		if isHeld {
			lost.Store(true)
			return
		}
		isHeld = kind == "held"
		result <- choose(isHeld, nil, errors.New(rest))
	})
	return <-result
}

func (c *nativeClient) watch(w *watch) {
	c.send(context.Background(), "watch", w.prefix, w.from, func(kind, rest string) {
		if kind == "error" {
			w.end(errors.New(rest))
			return
		}
		revision, key, _ := strings.Cut(rest, " ")
		w.deliver(change{key, must.Get(strconv.ParseInt(revision, 10, 64)), kind == "delete"})
	})
}
