package main

import (
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var keys = []check{
	{"puts", puts},
	{"rejected puts", refusedPuts},
	{"range sort orders", orders},
	{"range options", parts},
	{"streamed range", streamed},
	{"deletes", deletes},
	{"transactions", transactions},
	{"rejected transactions", refusedTransactions},
	{"compaction", compaction},
}

func puts(t *T) {
	first := t.put("a", "1")
	lease := t.grant(600)
	done, err := t.Put(t.ctx, t.dir+"a", "2", clientv3.WithPrevKV(), clientv3.WithLease(lease))
	t.ok(err)
	equal(t, "previous value", string(done.PrevKv.Value), "1")
	equal(t, "previous revision", done.PrevKv.ModRevision, first)
	last := t.put("a", "", clientv3.WithIgnoreValue(), clientv3.WithIgnoreLease())
	kv := t.get("a").Kvs[0]
	equal(t, "value", string(kv.Value), "2")
	equal(t, "lease", clientv3.LeaseID(kv.Lease), lease)
	equal(t, "revisions", [3]int64{kv.CreateRevision, kv.ModRevision, kv.Version}, [3]int64{first, last, 3})
	t.put("a", "3")
	equal(t, "lease of a put without one", t.get("a").Kvs[0].Lease, 0)
	binary := string([]byte{0, 0xff, 0xfe, '\n'})
	t.put(binary, binary)
	equal(t, "bytes", string(t.get(binary).Kvs[0].Value), binary)
}

func refusedPuts(t *T) {
	refused := func(what string, want error, key, value string, options ...clientv3.OpOption) {
		_, err := t.Put(t.ctx, key, value, options...)
		t.refused(what, err, want)
	}
	refused("no key", rpctypes.ErrEmptyKey, "", "x")
	refused("unknown lease", rpctypes.ErrLeaseNotFound, t.dir+"a", "x", clientv3.WithLease(77))
	refused("no value to keep", rpctypes.ErrKeyNotFound, t.dir+"a", "", clientv3.WithIgnoreValue())
	refused("no lease to keep", rpctypes.ErrKeyNotFound, t.dir+"a", "x", clientv3.WithIgnoreLease())
	refused("a large value", rpctypes.ErrRequestTooLarge, t.dir+"a", strings.Repeat("x", 1_700_000))
	equal(t, "keys", t.get("", clientv3.WithPrefix()).Count, 0)
}

func orders(t *T) {
	for _, pair := range []string{"c=x", "b=3", "a=x", "a=y", "a=2", "c=1"} {
		t.put(pair[:1], pair[2:])
	}
	for target, want := range map[clientv3.SortTarget]string{
		clientv3.SortByKey:            "a b c",
		clientv3.SortByCreateRevision: "c b a",
		clientv3.SortByModRevision:    "b a c",
		clientv3.SortByVersion:        "b c a",
		clientv3.SortByValue:          "c a b",
	} {
		up := t.get("", clientv3.WithPrefix(), clientv3.WithSort(target, clientv3.SortAscend))
		equal(t, fmt.Sprint("ascending by ", target), t.names(up), want)
		down := t.get("", clientv3.WithPrefix(), clientv3.WithSort(target, clientv3.SortDescend), clientv3.WithLimit(2))
		equal(t, fmt.Sprint("descending by ", target), t.names(down), want[4:]+" "+want[2:3])
	}
	for want, options := range map[string][][]clientv3.OpOption{
		"a": {clientv3.WithFirstKey(), clientv3.WithLastCreate()},
		"b": {clientv3.WithFirstRev()},
		"c": {clientv3.WithLastKey(), clientv3.WithFirstCreate(), clientv3.WithLastRev()},
	} {
		for n, options := range options {
			equal(t, fmt.Sprint("limit of one, ", want, n), t.names(t.get("", options...)), want)
		}
	}
}

func parts(t *T) {
	// Use one node, which has its own writes. For serializable reads, other nodes may lag.
	t.SetEndpoints(t.endpoints[0])
	revisions := map[string]int64{}
	for _, name := range []string{"a", "b", "c", "d"} {
		revisions[name] = t.put(name, "of "+name)
	}
	changed := t.put("b", "new")
	prefix := clientv3.WithPrefix()
	for what, options := range map[string][]clientv3.OpOption{
		"a b c d: all":                   {prefix},
		"a b c d: from any node":         {prefix, clientv3.WithSerializable()},
		"a b: at a revision":             {prefix, clientv3.WithRev(revisions["b"])},
		"a b: the first":                 {prefix, clientv3.WithLimit(2)},
		"b: changed since":               {prefix, clientv3.WithMinModRev(changed)},
		"a c d: not changed since":       {prefix, clientv3.WithMaxModRev(changed - 1)},
		"c d: created since":             {prefix, clientv3.WithMinCreateRev(revisions["c"])},
		"a b: created before":            {prefix, clientv3.WithMaxCreateRev(revisions["b"])},
		"c: created then, not elsewhere": {prefix, clientv3.WithMinCreateRev(revisions["c"]), clientv3.WithMaxCreateRev(revisions["c"])},
	} {
		equal(t, what, t.names(t.get("", options...)), what[:strings.Index(what, ":")])
	}
	page := t.get("b", clientv3.WithRange(t.dir+"d"), clientv3.WithLimit(1))
	equal(t, "the first of b to d", t.names(page), "b")
	equal(t, "more flag", page.More, true)
	equal(t, "count", page.Count, 2)
	equal(t, "open-ended range", t.names(t.get("d", clientv3.WithFromKey(), clientv3.WithLimit(1))), "d")
	bare := t.get("", prefix, clientv3.WithKeysOnly())
	equal(t, "value size with keys only", len(bare.Kvs[0].Value), 0)
	equal(t, "keys with keys only", t.names(bare), "a b c d")
	counted := t.get("", prefix, clientv3.WithCountOnly())
	equal(t, "counted", [2]int64{counted.Count, int64(len(counted.Kvs))}, [2]int64{4, 0})
	_, err := t.Get(t.ctx, t.dir, clientv3.WithRev(changed+1000))
	t.refused("future revision", err, rpctypes.ErrFutureRev)
}

func streamed(t *T) {
	value := strings.Repeat("x", 10_000)
	for page := range 6 {
		var puts []clientv3.Op
		for n := range 100 {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("%s%03d", t.dir, page*100+n), value))
		}
		_, err := t.Txn(t.ctx).Then(puts...).Commit()
		t.ok(err)
	}
	before := t.get("")
	t.put("600", "later")
	for what, options := range map[string][]clientv3.OpOption{
		"all":           {clientv3.WithPrefix()},
		"a limit":       {clientv3.WithPrefix(), clientv3.WithLimit(250)},
		"only keys":     {clientv3.WithPrefix(), clientv3.WithKeysOnly()},
		"at a revision": {clientv3.WithPrefix(), clientv3.WithRev(before.Header.Revision)},
		"none":          {},
	} {
		stream, err := t.GetStream(t.ctx, t.dir, options...)
		t.ok(err)
		got, err := clientv3.GetStreamToGetResponse(stream)
		t.ok(err)
		want := t.get("", options...)
		equal(t, what+": keys", t.names(got), t.names(want))
		equal(t, what+": count", got.Count, want.Count)
		equal(t, what+": more", got.More, want.More)
		equal(t, what+": revision", got.Header.Revision, want.Header.Revision)
		for n, kv := range want.Kvs {
			equal(t, what+": a value", string(got.Kvs[n].Value), string(kv.Value))
		}
	}
}

func deletes(t *T) {
	for _, name := range []string{"a", "b", "c", "d/1", "d/2", "e"} {
		t.put(name, "of "+name)
	}
	deleted := func(name string, options ...clientv3.OpOption) *clientv3.DeleteResponse {
		done, err := t.Delete(t.ctx, t.dir+name, options...)
		t.ok(err)
		return done
	}
	one := deleted("a", clientv3.WithPrevKV())
	equal(t, "deleted value", string(one.PrevKvs[0].Value), "of a")
	equal(t, "deleted twice", deleted("a").Deleted, 0)
	equal(t, "revision of a no-op delete", deleted("a").Header.Revision, one.Header.Revision)
	equal(t, "by prefix", deleted("d/", clientv3.WithPrefix()).Deleted, 2)
	equal(t, "by range", deleted("b", clientv3.WithRange(t.dir+"c")).Deleted, 1)
	equal(t, "remaining keys", t.names(t.get("", clientv3.WithPrefix())), "c e")
	end := "\xff" + t.dir
	_, err := t.Put(t.ctx, end, "the last of all keys")
	t.ok(err)
	last, err := t.Delete(t.ctx, end, clientv3.WithFromKey())
	t.ok(err)
	equal(t, "open-ended range", last.Deleted, 1)
	_, err = t.Delete(t.ctx, "")
	t.refused("no key", err, rpctypes.ErrEmptyKey)
}

func transactions(t *T) {
	created := t.put("a", "1", clientv3.WithLease(t.grant(600)))
	t.put("b", "2")
	a, b := t.dir+"a", t.dir+"b"
	for n, compares := range [][]clientv3.Cmp{
		{clientv3.Compare(clientv3.Value(a), "=", "1"), clientv3.Compare(clientv3.Value(b), ">", "1")},
		{clientv3.Compare(clientv3.Version(a), "=", 1), clientv3.Compare(clientv3.Version(t.dir+"none"), "=", 0)},
		{clientv3.Compare(clientv3.CreateRevision(a), "=", created), clientv3.Compare(clientv3.ModRevision(b), ">", created)},
		{clientv3.Compare(clientv3.LeaseValue(a), "!=", 0), clientv3.Compare(clientv3.LeaseValue(b), "=", 0)},
		{clientv3.Compare(clientv3.Value(t.dir).WithPrefix(), "<", "3"), clientv3.Compare(clientv3.Version(a).WithRange(b), "<", 2)},
		{},
	} {
		done, err := t.Txn(t.ctx).If(compares...).Then(clientv3.OpGet(a)).Else(clientv3.OpGet(b)).Commit()
		t.ok(err)
		equal(t, fmt.Sprint("compares ", n), done.Succeeded, true)
		opposite := append(compares, clientv3.Compare(clientv3.Value(a), "=", "no"))
		done, err = t.Txn(t.ctx).If(opposite...).Then(clientv3.OpGet(a)).Else(clientv3.OpGet(b)).Commit()
		t.ok(err)
		equal(t, fmt.Sprint("one failing compare ", n), done.Succeeded, false)
		equal(t, "else", string(done.Responses[0].GetResponseRange().Kvs[0].Value), "2")
	}
	// All compares are evaluated before the first write.
	inner := clientv3.OpTxn(
		[]clientv3.Cmp{clientv3.Compare(clientv3.Value(a), "=", "1")},
		[]clientv3.Op{clientv3.OpPut(t.dir+"c", "3"), clientv3.OpDelete(b, clientv3.WithPrevKV())},
		[]clientv3.Op{clientv3.OpPut(t.dir+"wrong", "4")},
	)
	all := clientv3.OpGet(t.dir, clientv3.WithPrefix())
	done, err := t.Txn(t.ctx).Then(clientv3.OpPut(a, "new", clientv3.WithPrevKV()), inner, all).Commit()
	t.ok(err)
	equal(t, "before", string(done.Responses[0].GetResponsePut().PrevKv.Value), "1")
	nested := done.Responses[1].GetResponseTxn()
	equal(t, "nested compare sees the initial state", nested.Succeeded, true)
	equal(t, "nested delete", string(nested.Responses[1].GetResponseDeleteRange().PrevKvs[0].Value), "2")
	found := (*clientv3.GetResponse)(done.Responses[2].GetResponseRange())
	equal(t, "last read sees all writes", t.names(found), "a c")
	for _, kv := range t.get("", clientv3.WithPrefix()).Kvs {
		equal(t, "writes share one revision", kv.ModRevision, done.Header.Revision)
	}
}

func refusedTransactions(t *T) {
	put := clientv3.OpPut(t.dir+"a", "x")
	_, err := t.Txn(t.ctx).Then(put, put).Commit()
	t.refused("duplicate key", err, rpctypes.ErrDuplicateKey)
	var many []clientv3.Op
	for n := range 129 {
		many = append(many, clientv3.OpPut(fmt.Sprint(t.dir, n), "x"))
	}
	_, err = t.Txn(t.ctx).Then(many...).Commit()
	t.refused("129 operations", err, rpctypes.ErrTooManyOps)
	_, err = t.Txn(t.ctx).Then(put, clientv3.OpGet(t.dir, clientv3.WithRev(1<<40))).Commit()
	t.refused("read at a future revision", err, rpctypes.ErrFutureRev)
	equal(t, "keys", t.get("", clientv3.WithPrefix()).Count, 0)
}

func compaction(t *T) {
	first := t.put("a", "1")
	second := t.put("a", "2")
	t.put("a", "3")
	_, err := t.Compact(t.ctx, second, clientv3.WithCompactPhysical())
	t.ok(err)
	equal(t, "at the compacted revision", string(t.get("a", clientv3.WithRev(second)).Kvs[0].Value), "2")
	_, err = t.Get(t.ctx, t.dir+"a", clientv3.WithRev(first))
	t.refused("before the compacted revision", err, rpctypes.ErrCompacted)
	_, err = t.Compact(t.ctx, second)
	t.refused("repeated compaction", err, rpctypes.ErrCompacted)
	_, err = t.Compact(t.ctx, second+1000)
	t.refused("future revision", err, rpctypes.ErrFutureRev)
}
