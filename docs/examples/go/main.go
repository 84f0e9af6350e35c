// Shop shows a leader election, a watch and a service registration.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	timeout    = 3 * time.Second // for each request; by default, the client waits forever
	ttlSeconds = 10
)

func main() {
	tasks := map[string]func(context.Context, *clientv3.Client, string) error{
		"election": campaign, "watch": watch, "register": register,
	}
	if len(os.Args) != 3 || tasks[os.Args[1]] == nil {
		log.Fatal("usage: shop election NAME | watch PREFIX | register ADDRESS")
	}
	kv, err := connect()
	for err != nil {
		log.Print("retrying: cannot connect: ", err)
		time.Sleep(time.Second)
		kv, err = connect()
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	// Without a cluster, cleaning up can block until the client is closed.
	context.AfterFunc(ctx, func() { time.AfterFunc(timeout, func() { kv.Close() }) })
	for {
		err := tasks[os.Args[1]](ctx, kv, os.Args[2])
		if ctx.Err() != nil {
			return
		}
		log.Print("retrying: ", err)
		time.Sleep(time.Second)
	}
}

// connect reads the same variables as kvctl.
func connect() (*clientv3.Client, error) {
	ca, err := os.ReadFile(os.Getenv("KVCTL_TLS_CA"))
	if err != nil {
		return nil, fmt.Errorf("KVCTL_TLS_CA: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return nil, errors.New("KVCTL_TLS_CA: the file has no certificate")
	}
	password, err := os.ReadFile(os.Getenv("KVCTL_PASSWORD_FILE"))
	if err != nil {
		return nil, fmt.Errorf("KVCTL_PASSWORD_FILE: %w", err)
	}
	return clientv3.New(clientv3.Config{
		Endpoints:   strings.Split(os.Getenv("KVCTL_ENDPOINTS"), ","),
		TLS:         &tls.Config{RootCAs: roots},
		Username:    os.Getenv("KVCTL_USER"),
		Password:    strings.TrimRight(string(password), "\r\n"),
		DialTimeout: 10 * time.Second,
		// Without pings, a watch would stay on a frozen node forever.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: timeout,
		Logger:               zap.NewNop(),
	})
}

// newSession grants a lease within the timeout, and renews it in the background.
func newSession(ctx context.Context, kv *clientv3.Client) (*concurrency.Session, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	lease, err := kv.Grant(ctx, ttlSeconds)
	if err != nil {
		return nil, err
	}
	return concurrency.NewSession(kv, concurrency.WithLease(lease.ID), concurrency.WithTTL(ttlSeconds))
}
