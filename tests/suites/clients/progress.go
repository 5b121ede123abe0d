package main

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// progressRequests is the number of requests that watchBusyProgress sends.
var progressRequests int

// The number of progress requests between two forced reconnects.
const reconnectEvery = 50

// writers put keys until they are stopped.
type writers struct {
	stopped atomic.Bool
	running sync.WaitGroup
	mutex   sync.Mutex
	// The key of each acknowledged revision, the highest of those revisions, and the first error.
	written map[int64]string
	highest atomic.Int64
	err     error
}

func (t *T) keepWriting(keys []string) *writers {
	w := &writers{written: map[int64]string{}}
	for first := range 4 {
		w.running.Go(func() {
			for n := first * 7; !w.stopped.Load(); n++ {
				key := keys[n%len(keys)]
				done, err := t.Put(t.ctx, key, "x")
				w.mutex.Lock()
				if err == nil {
					w.written[done.Header.Revision] = key
					w.highest.Store(max(w.highest.Load(), done.Header.Revision))
				} else if w.err == nil {
					w.err = err
				}
				w.mutex.Unlock()
				time.Sleep(5 * time.Millisecond)
			}
		})
	}
	return w
}

func (w *writers) stop() {
	w.stopped.Store(true)
	w.running.Wait()
}

// connections remembers the connections of a client, so that they can be cut.
type connections struct {
	mutex sync.Mutex
	open  []net.Conn
}

func (c *connections) dial(ctx context.Context, address string) (net.Conn, error) {
	connection, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
	if err == nil {
		c.mutex.Lock()
		defer c.mutex.Unlock()
		c.open = append(c.open, connection)
	}
	return connection, err
}

func (c *connections) cut() {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for _, connection := range c.open {
		connection.Close()
	}
	c.open = nil
}

// observedWatch is what a client has seen of one watch.
type observedWatch struct {
	prefix    string
	responses clientv3.WatchChan
	// The revision of the last event or notification, and of the last notification.
	last, notified int64
	events         map[int64]string
	// The notifications below an earlier response, and the events that are not above one.
	backwards, repeated int
}

func (o *observedWatch) observe(t *T, response clientv3.WatchResponse, open bool) {
	equal(t, "the watch is open", open, true)
	t.ok(response.Err())
	if response.IsProgressNotify() {
		if response.Header.Revision < o.last {
			o.backwards++
		}
		o.last, o.notified = response.Header.Revision, response.Header.Revision
	}
	for _, event := range response.Events {
		if _, seen := o.events[event.Kv.ModRevision]; seen || event.Kv.ModRevision <= o.last {
			o.repeated++
		}
		o.last, o.events[event.Kv.ModRevision] = event.Kv.ModRevision, string(event.Kv.Key)
	}
}

// awaitProgress requests progress until every watch has received a notification at or above the revision. A server
// may ignore a request while a watch is catching up, and a reconnect loses requests.
func (t *T) awaitProgress(client *clientv3.Client, watches *[3]observedWatch, revision int64) {
	again := time.NewTicker(time.Second)
	defer again.Stop()
	for n := range watches {
		watches[n].notified = 0
	}
	t.ok(client.RequestProgress(t.ctx))
	for min(watches[0].notified, watches[1].notified, watches[2].notified) < revision {
		select {
		case response, open := <-watches[0].responses:
			watches[0].observe(t, response, open)
		case response, open := <-watches[1].responses:
			watches[1].observe(t, response, open)
		case response, open := <-watches[2].responses:
			watches[2].observe(t, response, open)
		case <-again.C:
			t.ok(client.RequestProgress(t.ctx))
		case <-t.ctx.Done():
			t.fail("no progress notification was received")
		}
	}
}

// watchBusyProgress requests progress on a stream with three busy watches, and cuts the connection right after some
// notifications. The client then resumes from the notified revision.
func watchBusyProgress(t *T) {
	prefix, keys := t.spread(48)
	var links connections
	options := config(t.ctx, t.endpoints)
	options.DialOptions = []grpc.DialOption{grpc.WithContextDialer(links.dial)}
	client, err := clientv3.New(options)
	t.ok(err)
	defer client.Close()

	after := t.put("before", "x")
	var watches [3]observedWatch
	for n, prefix := range []string{prefix + "0", prefix + "01", keys[0]} {
		responses := client.Watch(t.ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(after+1))
		watches[n] = observedWatch{prefix: prefix, responses: responses, last: after, events: map[int64]string{}}
	}
	load := t.keepWriting(keys)
	defer load.stop()
	var latencies []time.Duration
	for n := 1; n <= progressRequests; n++ {
		begun := time.Now()
		t.awaitProgress(client, &watches, max(after, load.highest.Load()))
		latencies = append(latencies, time.Since(begun))
		if n%reconnectEvery == 0 {
			links.cut()
			t.awaitProgress(client, &watches, max(after, load.highest.Load()))
		}
	}
	load.stop()
	t.ok(load.err)
	t.awaitProgress(client, &watches, max(after, load.highest.Load()))

	slices.Sort(latencies)
	var backwards, repeated, missed int
	for _, watch := range watches {
		backwards, repeated = backwards+watch.backwards, repeated+watch.repeated
		for revision, key := range load.written {
			if strings.HasPrefix(key, watch.prefix) && watch.events[revision] != key {
				missed++
			}
		}
	}
	fmt.Printf("%d progress requests beside %d puts: p50 %v, p99 %v\n", len(latencies), len(load.written),
		latencies[len(latencies)/2], latencies[len(latencies)*99/100])
	equal(t, "notifications that went backwards, repeated events, missed events", [3]int{backwards, repeated, missed}, [3]int{})
}
