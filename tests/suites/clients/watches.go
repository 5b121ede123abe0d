package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var watches = []check{
	{"a watch from now", watchFromNow},
	{"watches with filters", watchFiltered},
	{"a watch from a past revision", watchFromThePast},
	{"a watch from the compacted revision", watchFromTheCompacted},
	{"a watch from a future revision", watchFromTheFuture},
	{"requested progress notifications", watchProgress},
	{"progress notifications on busy watches", watchBusyProgress},
	{"the order of a transaction's events", watchOrder},
	{"a watch with large responses", watchMuch},
	{"many watches", watchMany},
}

// begun waits until a watch is established, so that it receives all later changes.
func (t *T) begun(name string, options ...clientv3.OpOption) clientv3.WatchChan {
	watch := t.Watch(t.ctx, t.dir+name, append(options, clientv3.WithCreatedNotify())...)
	told := t.next(watch)
	t.ok(told.Err())
	equal(t, "created", told.Created, true)
	return watch
}

func watchFromNow(t *T) {
	t.put("a", "old")
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(t.ctx))
	watch := t.Watch(ctx, t.dir, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	equal(t, "created", t.next(watch).Created, true)
	revision := t.put("a", "new")
	told := t.next(watch)
	event := told.Events[0]
	equal(t, "now", string(event.Kv.Value), "new")
	equal(t, "before", string(event.PrevKv.Value), "old")
	equal(t, "modified", event.IsModify() && !event.IsCreate(), true)
	equal(t, "revisions", [2]int64{event.Kv.ModRevision, told.Header.Revision}, [2]int64{revision, revision})
	done, err := t.Txn(t.ctx).Then(clientv3.OpPut(t.dir+"b", "1"), clientv3.OpPut(t.dir+"c", "2"), clientv3.OpDelete(t.dir+"a")).Commit()
	t.ok(err)
	told = t.next(watch)
	equal(t, "events of a transaction in one response", len(told.Events), 3)
	equal(t, "their revision", told.Events[2].Kv.ModRevision, done.Header.Revision)
	cancel()
	for range watch {
		// The loop ends when the cancelled watch closes its channel.
	}
}

func watchFiltered(t *T) {
	puts := t.begun("", clientv3.WithPrefix(), clientv3.WithFilterDelete())
	deletes := t.begun("", clientv3.WithPrefix(), clientv3.WithFilterPut())
	part := t.begun("b", clientv3.WithRange(t.dir+"d"))
	rest := t.begun("c", clientv3.WithFromKey())
	for _, name := range []string{"a", "b", "c", "d"} {
		t.put(name, "x")
		_, err := t.Delete(t.ctx, t.dir+name)
		t.ok(err)
	}
	equal(t, "puts", t.events(puts, 4), "a=x b=x c=x d=x")
	equal(t, "deletes", t.events(deletes, 4), "-a -b -c -d")
	equal(t, "b to d", t.events(part, 4), "b=x -b c=x -c")
	equal(t, "open-ended range", t.events(rest, 4), "c=x -c d=x -d")
}

func watchFromThePast(t *T) {
	t.put("a", "0")
	first := t.put("a", "1")
	for n := 2; n < 300; n++ {
		t.put("a", fmt.Sprint(n))
	}
	watch := t.Watch(t.ctx, t.dir, clientv3.WithPrefix(), clientv3.WithRev(first), clientv3.WithPrevKV())
	last := first - 1
	for n := 1; n < 300; {
		told := t.next(watch)
		t.ok(told.Err())
		for _, event := range told.Events {
			equal(t, "value", string(event.Kv.Value), fmt.Sprint(n))
			equal(t, "previous value", string(event.PrevKv.Value), fmt.Sprint(n-1))
			equal(t, "in order", event.Kv.ModRevision > last, true)
			last = event.Kv.ModRevision
			n++
		}
	}
}

func watchFromTheCompacted(t *T) {
	t.put("a", "1")
	put := t.put("a", "2")
	_, err := t.Compact(t.ctx, put)
	t.ok(err)
	watch := t.Watch(t.ctx, t.dir+"a", clientv3.WithRev(put))
	t.put("a", "3")
	equal(t, "from a put that is compacted", t.events(watch, 2), "a=2 a=3")

	deleted, err := t.Delete(t.ctx, t.dir+"a")
	t.ok(err)
	_, err = t.Compact(t.ctx, deleted.Header.Revision)
	t.ok(err)
	watch = t.Watch(t.ctx, t.dir+"a", clientv3.WithRev(deleted.Header.Revision))
	t.put("a", "4")
	equal(t, "from a delete that is compacted", t.events(watch, 2), "-a a=4")

	told := t.next(t.Watch(t.ctx, t.dir+"a", clientv3.WithRev(put)))
	equal(t, "canceled", told.Canceled, true)
	equal(t, "the compacted revision", told.CompactRevision, deleted.Header.Revision)
	t.refused("before the compacted revision", told.Err(), rpctypes.ErrCompacted)
}

func watchFromTheFuture(t *T) {
	now := t.put("a", "0")
	watch := t.begun("a", clientv3.WithRev(now+3))
	t.ok(t.RequestProgress(t.ctx))
	// The server handles a stream's requests in order, so it has then seen the progress request.
	t.begun("b")
	for n := 1; n < 5; n++ {
		t.put("a", fmt.Sprint(n))
	}
	first := t.next(watch)
	equal(t, "progress below the start", first.IsProgressNotify(), false)
	equal(t, "from the third", t.eventsAfter(first, watch, 2), "a=3 a=4")
}

func watchProgress(t *T) {
	ctx := clientv3.WithRequireLeader(t.ctx)
	watch := t.Watch(ctx, t.dir, clientv3.WithPrefix(), clientv3.WithProgressNotify(), clientv3.WithCreatedNotify())
	equal(t, "created", t.next(watch).Created, true)
	revision := t.put("a", "1")
	equal(t, "event", t.events(watch, 1), "a=1")
	// A server may ignore a progress request while any watch of the stream is catching up.
	again := time.NewTicker(200 * time.Millisecond)
	defer again.Stop()
	for {
		t.ok(t.RequestProgress(ctx))
		select {
		case told := <-watch:
			t.ok(told.Err())
			equal(t, "progress", told.IsProgressNotify(), true)
			equal(t, "up to the last write", told.Header.Revision >= revision, true)
			return
		case <-again.C:
		case <-t.ctx.Done():
			t.fail("no progress notification was received")
		}
	}
}

// spread returns a prefix and keys below it, in descending order. Each key has its own directory.
func (t *T) spread(count int) (string, []string) {
	prefix := t.dir[:strings.Index(t.dir[1:], "/")+2]
	var keys []string
	for n := count - 1; n >= 0; n-- {
		keys = append(keys, fmt.Sprintf("%s%03d/key", prefix, n))
	}
	return prefix, keys
}

// watchOrder expects the events of a transaction in the order of its operations, live and from history.
func watchOrder(t *T) {
	prefix, keys := t.spread(24)
	live := t.Watch(t.ctx, prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	equal(t, "created", t.next(live).Created, true)
	var puts []clientv3.Op
	for _, key := range keys {
		puts = append(puts, clientv3.OpPut(key, "x"))
	}
	first, err := t.Txn(t.ctx).Then(puts...).Commit()
	t.ok(err)
	nested := clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpDelete(keys[9], clientv3.WithRange(keys[6]))}, nil)
	_, err = t.Txn(t.ctx).Then(puts[3], nested, puts[20], clientv3.OpDelete(keys[0])).Commit()
	t.ok(err)
	want := strings.Join(keys, "=x ") + "=x " +
		fmt.Sprintf("%s=x -%s -%s -%s %s=x -%s", keys[3], keys[9], keys[8], keys[7], keys[20], keys[0])
	equal(t, "live events", t.events(live, 30), want)
	past := t.Watch(t.ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(first.Header.Revision))
	equal(t, "events from history", t.events(past, 30), want)
}

func watchMuch(t *T) {
	value := strings.Repeat("x", 1_000_000)
	first := t.put("0", value)
	for n := 1; n < 6; n++ {
		t.put(fmt.Sprint(n), value)
	}
	for _, options := range [][]clientv3.OpOption{{}, {clientv3.WithFragment()}} {
		options = append(options, clientv3.WithPrefix(), clientv3.WithRev(first))
		watch := t.Watch(t.ctx, t.dir, options...)
		told := strings.ReplaceAll(t.events(watch, 6), value, "")
		equal(t, fmt.Sprint("with ", len(options), " options"), told, "0= 1= 2= 3= 4= 5=")
	}
}

func watchMany(t *T) {
	const count = 300
	var all []clientv3.WatchChan
	for n := range count {
		all = append(all, t.begun(fmt.Sprintf("%03d", n%100)))
	}
	for n := range 100 {
		t.put(fmt.Sprintf("%03d", n), "x")
	}
	for n, watch := range all {
		equal(t, "a watch's own event", t.events(watch, 1), fmt.Sprintf("%03d=x", n%100))
	}
}
