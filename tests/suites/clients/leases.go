package main

import (
	"context"
	"fmt"
	"sort"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var leases = []check{
	{"leases", leased},
	{"rejected lease requests", refusedLeases},
	{"the revision of a revocation", revocationRevision},
	{"lease expiry", leaseEnds},
	{"lease keepalives", leasesKept},
}

func leased(t *T) {
	lease := t.grant(600)
	for _, name := range []string{"a", "b", "c"} {
		t.put(name, "x", clientv3.WithLease(lease))
	}
	t.put("a", "without")
	told, err := t.TimeToLive(t.ctx, lease, clientv3.WithAttachedKeys())
	t.ok(err)
	var names []string
	for _, key := range told.Keys {
		names = append(names, strings.TrimPrefix(string(key), t.dir))
	}
	sort.Strings(names)
	equal(t, "attached keys", strings.Join(names, " "), "b c")
	equal(t, "granted", told.GrantedTTL, 600)
	equal(t, "left", told.TTL > 0 && told.TTL <= 600, true)
	all, err := t.Leases(t.ctx)
	t.ok(err)
	found := 0
	for _, one := range all.Leases {
		if one.ID == lease {
			found++
		}
	}
	equal(t, "occurrences in the list", found, 1)
	watch := t.begun("", clientv3.WithPrefix())
	_, err = t.Revoke(t.ctx, lease)
	t.ok(err)
	equal(t, "deletes on revocation", strings.Count(t.events(watch, 2), "-"), 2)
	equal(t, "remaining keys", t.names(t.get("", clientv3.WithPrefix())), "a")
	told, err = t.TimeToLive(t.ctx, lease)
	t.ok(err)
	equal(t, "TTL of an unknown lease", told.TTL, -1)
}

// revocationRevision revokes leases beside other writes. The response names the revision that deleted the keys.
func revocationRevision(t *T) {
	prefix, keys := t.spread(8)
	watch := t.Watch(t.ctx, prefix+"0", clientv3.WithPrefix(), clientv3.WithFilterPut(), clientv3.WithCreatedNotify())
	equal(t, "created", t.next(watch).Created, true)
	defer t.keepWriting([]string{t.dir + "other"}).stop()
	for count := 1; count <= len(keys); count++ {
		lease := t.grant(600)
		for _, key := range keys[:count] {
			_, err := t.Put(t.ctx, key, "x", clientv3.WithLease(lease))
			t.ok(err)
		}
		revoked, err := t.Revoke(t.ctx, lease)
		t.ok(err)
		events := t.next(watch).Events
		equal(t, "deletions in one response", len(events), count)
		for n, event := range events {
			equal(t, "key", string(event.Kv.Key), keys[count-1-n])
			equal(t, "revision", event.Kv.ModRevision, revoked.Header.Revision)
		}
	}
}

func refusedLeases(t *T) {
	_, err := t.Revoke(t.ctx, 77)
	t.refused("revoked", err, rpctypes.ErrLeaseNotFound)
	_, err = t.KeepAliveOnce(t.ctx, 77)
	t.refused("keepalive of an unknown lease", err, rpctypes.ErrLeaseNotFound)
	_, err = t.Grant(t.ctx, 10_000_000_000)
	t.refused("TTL too large", err, rpctypes.ErrLeaseTTLTooLarge)
}

func leaseEnds(t *T) {
	watch := t.begun("a")
	t.put("a", "x", clientv3.WithLease(t.grant(2)))
	equal(t, "events of the attached key", t.events(watch, 2), "a=x -a")
}

func leasesKept(t *T) {
	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()
	watch := t.begun("kept", clientv3.WithPrefix())
	kept := t.grant(3)
	t.put("kept", "x", clientv3.WithLease(kept))
	alive, err := t.KeepAlive(ctx, kept)
	t.ok(err)
	once := t.grant(600)
	answer, err := t.KeepAliveOnce(t.ctx, once)
	t.ok(err)
	equal(t, "single keepalive", answer.TTL, 600)
	for n := range 5 {
		// One keepalive per second, for longer than the TTL.
		answer, open := <-alive
		if !open || answer.TTL != 3 {
			t.fail("answer %d: %v", n, answer)
		}
	}
	equal(t, "kept", fmt.Sprint(t.get("kept").Count), "1")
	cancel()
	equal(t, "events of the attached key", t.events(watch, 2), "kept=x -kept")
}
