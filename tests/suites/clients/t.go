package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// T is the context of a check: its own client, and a directory that no other check uses.
type T struct {
	*clientv3.Client
	ctx       context.Context
	dir       string
	endpoints []string
	etcdctl   string
}

type failure string

func (t *T) fail(format string, args ...any) {
	panic(failure(fmt.Sprintf(format, args...)))
}

func (t *T) ok(err error) {
	if err != nil {
		t.fail("%v", err)
	}
}

// refused expects exactly this error.
func (t *T) refused(what string, got, want error) {
	if !errors.Is(got, want) {
		t.fail("%s: got error %q, want %q", what, fmt.Sprint(got), want)
	}
}

func equal[V comparable](t *T, what string, got, want V) {
	if got != want {
		t.fail("%s: got %#v, want %#v", what, got, want)
	}
}

// put writes a key and returns the revision.
func (t *T) put(name, value string, options ...clientv3.OpOption) int64 {
	done, err := t.Put(t.ctx, t.dir+name, value, options...)
	t.ok(err)
	return done.Header.Revision
}

func (t *T) get(name string, options ...clientv3.OpOption) *clientv3.GetResponse {
	found, err := t.Get(t.ctx, t.dir+name, options...)
	t.ok(err)
	return found
}

// names lists the keys of a response, without the directory.
func (t *T) names(found *clientv3.GetResponse) string {
	var names []string
	for _, kv := range found.Kvs {
		names = append(names, strings.TrimPrefix(string(kv.Key), t.dir))
	}
	return strings.Join(names, " ")
}

func (t *T) grant(seconds int64) clientv3.LeaseID {
	lease, err := t.Grant(t.ctx, seconds)
	t.ok(err)
	return lease.ID
}

// next waits for a watch's next response.
func (t *T) next(watch clientv3.WatchChan) clientv3.WatchResponse {
	select {
	case told, open := <-watch:
		if !open {
			t.fail("the watch has ended")
		}
		return told
	case <-t.ctx.Done():
		t.fail("timed out waiting for a watch response")
		panic("unreachable")
	}
}

// events waits for count events and lists them.
func (t *T) events(watch clientv3.WatchChan, count int) string {
	return t.eventsAfter(t.next(watch), watch, count)
}

// eventsAfter is like events, for a watch whose first response has been received.
func (t *T) eventsAfter(told clientv3.WatchResponse, watch clientv3.WatchChan, count int) string {
	var all []string
	for ; ; told = t.next(watch) {
		t.ok(told.Err())
		for _, event := range told.Events {
			all = append(all, t.event((*mvccpb.Event)(event)))
		}
		if len(all) >= count {
			return strings.Join(all, " ")
		}
	}
}

func (t *T) event(event *mvccpb.Event) string {
	name := strings.TrimPrefix(string(event.Kv.Key), t.dir)
	if event.Type == mvccpb.Event_DELETE {
		return "-" + name
	}
	return name + "=" + string(event.Kv.Value)
}

// together runs count calls concurrently and expects all of them to succeed.
func (t *T) together(count int, run func(n int) error) {
	results := make(chan error, count)
	for n := range count {
		go func() { results <- run(n) }()
	}
	for range count {
		t.ok(<-results)
	}
}
