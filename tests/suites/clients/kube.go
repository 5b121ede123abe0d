package main

import (
	"fmt"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
)

// kube are the checks of the operations that kube-apiserver's storage layer uses.
var kube = []check{
	{"an API server's objects", objects},
	{"an API server's pages during concurrent writes", pages},
	{"an API server's events", apiEvents},
	{"an API server's compaction", apiCompaction},
}

func (t *T) kubernetes() kubernetes.Interface {
	client, err := kubernetes.New(config(t.ctx, t.endpoints))
	t.ok(err)
	return client.Kubernetes
}

func objects(t *T) {
	store, key := t.kubernetes(), t.dir+"pods/a"
	get := func() *kubernetes.GetResponse {
		found, err := store.Get(t.ctx, key, kubernetes.GetOptions{})
		t.ok(err)
		return &found
	}
	none := get()
	equal(t, "revision of a missing object", none.KV == nil && none.Revision > 0, true)
	made, err := store.OptimisticPut(t.ctx, key, []byte("1"), 0, kubernetes.PutOptions{})
	t.ok(err)
	equal(t, "made", made.Succeeded, true)
	twice, err := store.OptimisticPut(t.ctx, key, []byte("2"), 0, kubernetes.PutOptions{GetOnFailure: true})
	t.ok(err)
	equal(t, "duplicate create", twice.Succeeded, false)
	equal(t, "existing value", string(twice.KV.Value), "1")
	changed, err := store.OptimisticPut(t.ctx, key, []byte("2"), made.Revision, kubernetes.PutOptions{})
	t.ok(err)
	equal(t, "changed", changed.Succeeded, true)
	old, err := store.Get(t.ctx, key, kubernetes.GetOptions{Revision: made.Revision})
	t.ok(err)
	equal(t, "old value", string(old.KV.Value), "1")
	late, err := store.OptimisticDelete(t.ctx, key, made.Revision, kubernetes.DeleteOptions{GetOnFailure: true})
	t.ok(err)
	equal(t, "stale delete", late.Succeeded, false)
	equal(t, "current value", string(late.KV.Value), "2")
	gone, err := store.OptimisticDelete(t.ctx, key, changed.Revision, kubernetes.DeleteOptions{})
	t.ok(err)
	equal(t, "deleted", gone.Succeeded, true)
	equal(t, "nothing", get().KV == nil, true)
}

func pages(t *T) {
	const count = 600
	t.together(8, func(n int) error {
		for m := n; m < count; m += 8 {
			if _, err := t.Put(t.ctx, fmt.Sprintf("%s%04d", t.dir, m), "old"); err != nil {
				return err
			}
		}
		return nil
	})
	store := t.kubernetes()
	first, err := store.List(t.ctx, t.dir, kubernetes.ListOptions{Limit: 250})
	t.ok(err)
	writing := make(chan error, 1)
	go func() {
		for m := 0; m < count; m += 3 {
			if _, err := t.Put(t.ctx, fmt.Sprintf("%s%04d", t.dir, m), "new"); err != nil {
				writing <- err
				return
			}
		}
		_, err := t.Delete(t.ctx, t.dir+"05", clientv3.WithPrefix())
		writing <- err
	}()
	all, page := first.Kvs, first
	for len(page.Kvs) < int(page.Count) {
		next := string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
		options := kubernetes.ListOptions{Limit: 250, Revision: first.Revision, Continue: next}
		page, err = store.List(t.ctx, t.dir, options)
		t.ok(err)
		equal(t, "remaining count", int(page.Count), count-len(all))
		all = append(all, page.Kvs...)
	}
	t.ok(<-writing)
	equal(t, "objects", len(all), count)
	for n, kv := range all {
		equal(t, "key", string(kv.Key), fmt.Sprintf("%s%04d", t.dir, n))
		equal(t, "value at the first page's revision", string(kv.Value), "old")
	}
	left, err := store.Count(t.ctx, t.dir, kubernetes.CountOptions{})
	t.ok(err)
	equal(t, "left", left, count-100)
}

func apiEvents(t *T) {
	store, lease := t.kubernetes(), t.grant(600)
	listed, err := store.List(t.ctx, t.dir, kubernetes.ListOptions{})
	t.ok(err)
	ctx := clientv3.WithRequireLeader(t.ctx)
	watch := t.Watch(ctx, t.dir, clientv3.WithPrefix(), clientv3.WithRev(listed.Revision+1),
		clientv3.WithPrevKV(), clientv3.WithProgressNotify())
	const count = 1000
	t.together(8, func(n int) error {
		for m := n; m < count; m += 8 {
			made, err := store.OptimisticPut(t.ctx, fmt.Sprint(t.dir, m), []byte("x"), 0, kubernetes.PutOptions{LeaseID: lease})
			if err != nil {
				return err
			}
			if !made.Succeeded {
				return fmt.Errorf("event %d was there", m)
			}
		}
		return nil
	})
	t.events(watch, count)
	told, err := t.TimeToLive(t.ctx, lease, clientv3.WithAttachedKeys())
	t.ok(err)
	equal(t, "keys of the lease", len(told.Keys), count)
	_, err = t.Revoke(t.ctx, lease)
	t.ok(err)
	seen := map[string]bool{}
	for len(seen) < count {
		for _, event := range t.next(watch).Events {
			equal(t, "value before the delete", string(event.PrevKv.Value), "x")
			seen[string(event.Kv.Key)] = true
		}
	}
}

func apiCompaction(t *T) {
	key := t.dir + "compact_rev_key"
	// Each API server tries; one wins.
	compact := func(round, revision int64) (int64, int64, bool) {
		done, err := t.Txn(t.ctx).If(clientv3.Compare(clientv3.Version(key), "=", round)).
			Then(clientv3.OpPut(key, fmt.Sprint(revision))).Else(clientv3.OpGet(key)).Commit()
		t.ok(err)
		if !done.Succeeded {
			return done.Responses[0].GetResponseRange().Kvs[0].Version, done.Header.Revision, false
		}
		if revision > 0 {
			_, err = t.Compact(t.ctx, revision)
			t.ok(err)
		}
		return round + 1, done.Header.Revision, true
	}
	round, revision, won := compact(0, 0)
	equal(t, "the first round", won, true)
	_, _, won = compact(0, 0)
	equal(t, "the first round again", won, false)
	watch := t.Watch(t.ctx, key, clientv3.WithRev(revision))
	next, _, won := compact(round, revision)
	equal(t, "the second round", won, true)
	equal(t, "round number", next, 2)
	equal(t, "watch events", t.events(watch, 2), fmt.Sprintf("compact_rev_key=0 compact_rev_key=%d", revision))
	late := t.next(t.Watch(t.ctx, key, clientv3.WithRev(revision-1)))
	t.refused("watch from a compacted revision", late.Err(), rpctypes.ErrCompacted)
}
