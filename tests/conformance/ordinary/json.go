package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"syscall"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
)

// A jsonClient uses the nodes in turn, over HTTP/1.1 with keep-alive, and never repeats a request that a node has received.
type jsonClient struct {
	trial *trial
	http  http.Client
	token string
	turn  atomic.Int64
}

type object = map[string]any

// A reply has the fields that matter here of all responses.
type reply struct {
	Header struct {
		Revision int64 `json:",string"`
	}
	ID, Token string
	Error     json.RawMessage
	Result    struct {
		TTL          int64 `json:",string"`
		Canceled     bool
		CancelReason string `json:"cancel_reason"`
		Events       []struct {
			Type string
			Kv   struct {
				Key         []byte
				ModRevision int64 `json:"mod_revision,string"`
			}
		}
	}
}

func newJSONClient(t *trial) *jsonClient {
	c := &jsonClient{trial: t}
	c.http.Transport = &http.Transport{TLSClientConfig: t.Config(cluster.Nameless).TLS, MaxIdleConnsPerHost: 100, DisableCompression: true}
	if t.has(secured) {
		t.insist("json login", func(ctx context.Context) error {
			r, err := c.call(ctx, "auth/authenticate", object{"name": user, "password": password})
			c.token = r.Token
			return err
		})
	}
	return c
}

// isUnavoidable returns whether no stopping server can prevent an error on a connection, which is nil if there was none.
// Closing a listener resets the connections in its queue, and closing an idle connection races with the next request. On
// a connection in regular use, however, a response can announce the end.
func isUnavoidable(err error, conn *httptrace.GotConnInfo) bool {
	return conn == nil || conn.IdleTime > time.Second || !conn.Reused && errors.Is(err, syscall.ECONNRESET)
}

// post sends a request to the next node, and passes over one that is deliberately down.
func (c *jsonClient) post(ctx context.Context, path string, body object) (_ io.ReadCloser, node int, _ error) {
	encoded := must.Get(json.Marshal(body))
	for {
		nodes := c.trial.listed()
		node = nodes[int(c.turn.Add(1))%len(nodes)]
		var conn atomic.Pointer[httptrace.GotConnInfo]
		traced := httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
			// The transport takes another connection if it could not write a single byte.
			GetConn: func(string) { conn.Store(nil) },
			GotConn: func(info httptrace.GotConnInfo) { conn.Store(&info) },
		})
		request := must.Get(http.NewRequestWithContext(traced, "POST", c.trial.URL(node)+"/v3/"+path, bytes.NewReader(encoded)))
		if c.token != "" {
			request.Header.Set("Authorization", c.token)
		}
		wasDown := c.trial.down[node].Load()
		response, err := c.http.Do(request)
		if err != nil {
			if ctx.Err() == nil && (wasDown || c.trial.down[node].Load()) && isUnavoidable(err, conn.Load()) {
				continue
			}
			return nil, node, err
		}
		if response.StatusCode != http.StatusOK {
			text, _ := io.ReadAll(response.Body)
			response.Body.Close()
			return nil, node, fmt.Errorf("%s: %s", http.StatusText(response.StatusCode), bytes.TrimSpace(text))
		}
		return response.Body, node, nil
	}
}

func decode(stream *json.Decoder) (r reply, err error) {
	if err = stream.Decode(&r); err == nil && r.Error != nil {
		err = errors.New(string(r.Error))
	}
	return r, err
}

func (c *jsonClient) call(ctx context.Context, path string, body object) (reply, error) {
	response, _, err := c.post(ctx, path, body)
	if err != nil {
		return reply{}, err
	}
	defer response.Close()
	// The connection is reused only if the response is read to its end.
	defer io.Copy(io.Discard, response)
	return decode(json.NewDecoder(response))
}

func (*jsonClient) name() string { return "json" }

func (c *jsonClient) put(ctx context.Context, key string, size int) (int64, error) {
	r, err := c.call(ctx, "kv/put", object{"key": []byte(key), "value": value(size)})
	return r.Header.Revision, err
}

func (c *jsonClient) read(ctx context.Context, key string) error {
	_, err := c.call(ctx, "kv/txn", object{"success": []object{{"request_range": object{"key": []byte(key)}}}})
	return err
}

func (c *jsonClient) lock(ctx context.Context, name string) error {
	lease, err := c.call(ctx, "lease/grant", object{"TTL": lockSeconds})
	if err != nil {
		return err
	}
	_, locking := c.call(ctx, "lock/lock", object{"name": []byte(name), "lease": lease.ID})
	_, revoking := c.call(ctx, "lease/revoke", object{"ID": lease.ID})
	return cmp.Or(locking, revoking)
}

func (c *jsonClient) hold(ctx context.Context, key string, lost *atomic.Bool) error {
	lease, err := c.call(ctx, "lease/grant", object{"TTL": leaseSeconds})
	if err != nil {
		return err
	}
	go func() {
		// Renewals overlap, so a node that rightly holds some of them does not cost the lease.
		for range time.Tick(time.Second) {
			go c.trial.request("json renewal", c.trial.timeout, func(ctx context.Context) error {
				r, err := c.call(ctx, "lease/keepalive", object{"ID": lease.ID})
				if err == nil && r.Result.TTL <= 0 {
					lost.Store(true)
				}
				return err
			})
		}
	}()
	_, err = c.call(ctx, "kv/put", object{"key": []byte(key), "lease": lease.ID})
	return err
}

// watch resumes only after the deliberate stop of its node.
func (c *jsonClient) watch(w *watch) {
	go func() {
		for {
			_, reached, _ := w.state()
			create := object{"key": []byte(w.prefix), "range_end": []byte(etcd.GetPrefixRangeEnd(w.prefix)), "start_revision": reached + 1, "prev_kv": true}
			stream, node, err := c.post(context.Background(), "watch", object{"create_request": create})
			if err == nil {
				err = readEvents(stream, w)
			}
			if !c.trial.down[node].Load() {
				w.end(err)
				return
			}
			log.Printf("json watch of %s leaves n%d: %v", w.prefix, node+1, err)
		}
	}()
}

func readEvents(stream io.ReadCloser, w *watch) error {
	defer stream.Close()
	for decoder := json.NewDecoder(stream); ; {
		r, err := decode(decoder)
		if err != nil {
			return err
		}
		for _, event := range r.Result.Events {
			w.deliver(change{string(event.Kv.Key), event.Kv.ModRevision, event.Type == "DELETE"})
		}
		if r.Result.Canceled {
			return errors.New("cancelled: " + cmp.Or(r.Result.CancelReason, "compacted"))
		}
	}
}
