package main

import (
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/ordering"
)

// layers are the checks of the client packages that wrap the basic calls.
var layers = []check{
	{"a namespace", inNamespace},
	{"a mirror", mirrored},
	{"leased keys", leasedKeys},
	{"monotonic reads", ordered},
	{"endpoint naming", named},
}

func inNamespace(t *T) {
	kv := namespace.NewKV(t.KV, t.dir)
	watcher := namespace.NewWatcher(t.Watcher, t.dir)
	watch := watcher.Watch(t.ctx, "", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	equal(t, "created", t.next(watch).Created, true)
	leaser := namespace.NewLease(t.Lease, t.dir)
	lease, err := leaser.Grant(t.ctx, 600)
	t.ok(err)
	_, err = kv.Put(t.ctx, "a", "1", clientv3.WithLease(lease.ID))
	t.ok(err)
	done, err := kv.Txn(t.ctx).If(clientv3.Compare(clientv3.Value("a"), "=", "1")).Then(clientv3.OpPut("b", "2")).Commit()
	t.ok(err)
	equal(t, "compared inside", done.Succeeded, true)
	equal(t, "outside", t.names(t.get("", clientv3.WithPrefix())), "a b")
	all, err := kv.Get(t.ctx, "", clientv3.WithFromKey())
	t.ok(err)
	equal(t, "inside", t.names(all), "a b")
	equal(t, "events", t.events(watch, 2), "a=1 b=2")
	told, err := leaser.TimeToLive(t.ctx, lease.ID, clientv3.WithAttachedKeys())
	t.ok(err)
	equal(t, "a lease's key", string(told.Keys[0]), "a")
}

func mirrored(t *T) {
	for n := range 30 {
		var puts []clientv3.Op
		for m := range 100 {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("%s%04d", t.dir, n*100+m), "x"))
		}
		_, err := t.Txn(t.ctx).Then(puts...).Commit()
		t.ok(err)
	}
	syncer := mirror.NewSyncer(t.Client, t.dir, 0)
	pages, failed := syncer.SyncBase(t.ctx)
	count := 0
	for page := range pages {
		count += len(page.Kvs)
	}
	t.ok(<-failed)
	equal(t, "keys", count, 3000)
	t.put("0000", "later")
	equal(t, "then", t.events(syncer.SyncUpdates(t.ctx), 1), "0000=later")
}

func leasedKeys(t *T) {
	kv, closes, err := leasing.NewKV(t.Client, t.dir+"leases/")
	t.ok(err)
	defer closes()
	other, closeOther, err := leasing.NewKV(t.Client, t.dir+"leases/")
	t.ok(err)
	defer closeOther()
	t.put("a", "1")
	for n := 2; n < 6; n++ {
		found, err := kv.Get(t.ctx, t.dir+"a")
		t.ok(err)
		equal(t, "the owner reads", string(found.Kvs[0].Value), fmt.Sprint(n-1))
		// The put first invalidates the key in its owner's cache.
		_, err = other.Put(t.ctx, t.dir+"a", fmt.Sprint(n))
		t.ok(err)
	}
	done, err := kv.Txn(t.ctx).If(clientv3.Compare(clientv3.Value(t.dir+"a"), "=", "5")).Then(clientv3.OpDelete(t.dir + "a")).Commit()
	t.ok(err)
	equal(t, "compared", done.Succeeded, true)
	found, err := other.Get(t.ctx, t.dir+"a")
	t.ok(err)
	equal(t, "deleted", len(found.Kvs), 0)
}

func ordered(t *T) {
	kv := ordering.NewKV(t.KV, ordering.NewOrderViolationSwitchEndpointClosure(t.Client))
	for n := range 50 {
		t.put("a", fmt.Sprint(n))
		fresh, err := kv.Get(t.ctx, t.dir+"a")
		t.ok(err)
		equal(t, "fresh", string(fresh.Kvs[0].Value), fmt.Sprint(n))
		// Any node may respond, but not with a revision older than one already seen.
		local, err := kv.Get(t.ctx, t.dir+"a", clientv3.WithSerializable())
		t.ok(err)
		equal(t, "any node's", string(local.Kvs[0].Value), fmt.Sprint(n))
	}
}

func named(t *T) {
	// Lists are serializable reads, which a lagging node may serve.
	t.SetEndpoints(t.endpoints[0])
	manager, err := endpoints.NewManager(t.Client, t.dir+"service")
	t.ok(err)
	watch, err := manager.NewWatchChannel(t.ctx)
	t.ok(err)
	key := t.dir + "service/1"
	t.ok(manager.AddEndpoint(t.ctx, key, endpoints.Endpoint{Addr: "10.0.0.1:80"}, clientv3.WithLease(t.grant(600))))
	equal(t, "told", (<-watch)[0].Endpoint.Addr, "10.0.0.1:80")
	all, err := manager.List(t.ctx)
	t.ok(err)
	equal(t, "listed", all[key].Addr, "10.0.0.1:80")
	t.ok(manager.DeleteEndpoint(t.ctx, key))
	equal(t, "second update", (<-watch)[0].Op, endpoints.Delete)
}
