package main

import (
	"context"
	"fmt"
	"slices"

	etcd "go.etcd.io/etcd/client/v3"
)

// These are the requests of an operator or a batch job, which repeats what fails.

func (t *trial) get(key string) (response *etcd.GetResponse) {
	t.insist("operator's get", func(ctx context.Context) (err error) {
		response, err = t.admin.Get(ctx, key)
		return err
	})
	return response
}

func (t *trial) revision() int64 { return t.get("app/").Header.Revision }

// commit runs a transaction that either puts or deletes the keys.
func (t *trial) commit(c *etcd.Client, keys []string, ops ...etcd.Op) (revision int64) {
	deletes := ops[0].IsDelete()
	t.insist(choose(deletes, "operator's delete", "operator's put"), func(ctx context.Context) error {
		response, err := c.Txn(ctx).Then(ops...).Commit()
		if err == nil {
			revision = response.Header.Revision
			if deletes && response.Responses[0].GetResponseDeleteRange().Deleted == 0 {
				return nil // A failed attempt has taken effect.
			}
		}
		for _, key := range keys {
			t.history.record(change{key, revision, deletes}, err)
		}
		return err
	})
	return revision
}

func (t *trial) putAll(c *etcd.Client, keys []string, size int) (revision int64) {
	var ops []etcd.Op
	for _, key := range keys {
		ops = append(ops, etcd.OpPut(key, string(value(size))))
	}
	return t.commit(c, keys, ops...)
}

// deleteAll deletes a prefix. Of its keys, the history needs only those that are watched.
func (t *trial) deleteAll(c *etcd.Client, prefix string, watched []string) (revision int64) {
	return t.commit(c, watched, etcd.OpDelete(prefix, etcd.WithPrefix()))
}

// fill creates the data that a cluster has gathered over time, so the bandwidth is not limited meanwhile.
func (t *trial) fill(prefix string, count, size int) (keys []string) {
	const writers = 4
	t.network.Limit(0)
	defer t.network.Limit(t.bandwidth())
	for i := range count {
		keys = append(keys, fmt.Sprintf("%s%07d", prefix, i))
	}
	batches := slices.Collect(slices.Chunk(keys, min(125, 500_000/size)))
	concurrently(writers, func(i int) {
		for ; i < len(batches); i += writers {
			t.putAll(t.admin, batches[i], size)
		}
	})
	return keys
}

func (t *trial) compact(c *etcd.Client, revision int64) {
	_ = t.request("operator's compaction", patience, func(ctx context.Context) error {
		_, err := c.Compact(ctx, revision)
		return err
	})
}
