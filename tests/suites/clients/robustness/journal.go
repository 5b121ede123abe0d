package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/client"
)

const (
	compactionPeriod = time.Second
	// A revision that no run reaches.
	futureRevision = 1 << 50
	// A run continues until the journal has seen this much.
	revisionsMin     = 100
	notificationsMin = 10
)

// A journal is a watch of all keys that no compaction overtakes. Its events therefore reveal every write that was
// applied without a response.
type journal struct {
	mutex sync.Mutex
	// The revisions that have events, and the revision after which the watch resumes.
	revisions []int64
	last      int64
	// The number of progress notifications, and of compactions that made a revision unreadable.
	notifications, compactions int
}

func (j *journal) follow(ctx context.Context, c *client.RecordingClient) {
	for ctx.Err() == nil {
		for response := range c.Watch(ctx, "", j.last+1, true, true, true) {
			j.add(response)
		}
		time.Sleep(retryPause)
	}
}

func (j *journal) add(response clientv3.WatchResponse) {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	if response.IsProgressNotify() {
		j.notifications++
	}
	for _, event := range response.Events {
		fmt.Println(string(event.Kv.Key))
		if event.Kv.ModRevision > j.last {
			j.last = event.Kv.ModRevision
			if string(event.Kv.Key) != claimKey {
				j.revisions = append(j.revisions, j.last)
			}
		}
	}
}

// compactUntil compacts at revisions that have events, because the model cannot distinguish two revisions of one rank.
// Some requests name a compacted or a future revision, which the cluster must refuse.
func (j *journal) compactUntil(ctx context.Context, finish <-chan struct{}, c *client.RecordingClient) {
	compacted := 0
	for {
		select {
		case <-finish:
			return
		case <-time.After(compactionPeriod):
		}
		j.mutex.Lock()
		revisions := j.revisions
		j.mutex.Unlock()
		if len(revisions) <= compacted+1 {
			continue
		}
		previous := compacted
		compacted += 1 + rand.IntN(len(revisions)-compacted-1)
		compact(ctx, c, revisions[compacted])
		attempt, cancel := context.WithTimeout(ctx, requestTimeout)
		_, err := c.Get(attempt, "key", clientv3.WithRev(revisions[compacted-1]))
		cancel()
		if errors.Is(err, rpctypes.ErrCompacted) {
			j.mutex.Lock()
			j.compactions++
			j.mutex.Unlock()
		}
		invalid := []int64{revisions[previous], revisions[compacted], futureRevision}
		compact(ctx, c, invalid[rand.IntN(len(invalid))])
	}
}

// compact repeats a compaction until it has a definite result, because no event reveals whether a failed one was
// applied. The model judges the results.
func compact(ctx context.Context, c *client.RecordingClient, revision int64) {
	_, _ = retry(ctx, func(ctx context.Context) (*clientv3.CompactResponse, error) {
		response, err := c.Compact(ctx, revision)
		if errors.Is(err, rpctypes.ErrCompacted) || errors.Is(err, rpctypes.ErrFutureRev) {
			return nil, nil
		}
		return response, err
	})
}

func (j *journal) missingCoverage() error {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	if len(j.revisions) < revisionsMin || j.notifications < notificationsMin || j.compactions == 0 {
		return fmt.Errorf("the run proves too little: %d revisions, %d progress notifications, %d effective compactions",
			len(j.revisions), j.notifications, j.compactions)
	}
	return nil
}

func (j *journal) missingRevision(revision int64) error {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	if j.last < revision {
		return fmt.Errorf("the watch of all keys stopped at revision %d, before the last write at %d", j.last, revision)
	}
	return nil
}
