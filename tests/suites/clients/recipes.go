package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"
)

var recipes = []check{
	{"a mutex", mutex},
	{"an election", election},
	{"software transactional memory", memory},
	{"queues", queues},
	{"barriers", barriers},
	{"a read-write lock", readersAndWriters},
}

func (t *T) session() *concurrency.Session {
	session, err := concurrency.NewSession(t.Client, concurrency.WithTTL(60), concurrency.WithContext(t.ctx))
	t.ok(err)
	return session
}

func mutex(t *T) {
	var inside atomic.Int32
	t.together(5, func(int) error {
		session, err := concurrency.NewSession(t.Client, concurrency.WithContext(t.ctx))
		if err != nil {
			return err
		}
		defer session.Close()
		mutex := concurrency.NewMutex(session, t.dir+"lock")
		for range 4 {
			if err := mutex.Lock(t.ctx); err != nil {
				return err
			}
			if inside.Add(1) != 1 {
				return errors.New("two clients hold the mutex")
			}
			inside.Add(-1)
			if err := mutex.Unlock(t.ctx); err != nil {
				return err
			}
		}
		return nil
	})
	mine, other := t.session(), t.session()
	held := concurrency.NewMutex(mine, t.dir+"lock")
	t.ok(held.TryLock(t.ctx))
	waiting := concurrency.NewMutex(other, t.dir+"lock")
	t.refused("a held lock", waiting.TryLock(t.ctx), concurrency.ErrLocked)
	owned, err := t.Txn(t.ctx).If(held.IsOwner()).Commit()
	t.ok(err)
	equal(t, "owner", owned.Succeeded, true)
	// Closing a session releases its lock.
	t.ok(mine.Close())
	t.ok(waiting.Lock(t.ctx))
	t.ok(other.Close())
}

func election(t *T) {
	first, second := t.session(), t.session()
	one := concurrency.NewElection(first, t.dir+"seat")
	two := concurrency.NewElection(second, t.dir+"seat")
	_, err := one.Leader(t.ctx)
	t.refused("no leader", err, concurrency.ErrElectionNoLeader)
	t.ok(one.Campaign(t.ctx, "one"))
	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()
	seen := two.Observe(ctx)
	leads := func(want string) {
		for answer := range seen {
			if string(answer.Kvs[0].Value) == want {
				return
			}
		}
		t.fail("%s never led", want)
	}
	leads("one")
	t.ok(one.Proclaim(t.ctx, "still one"))
	leads("still one")
	won := make(chan error, 1)
	go func() { won <- two.Campaign(t.ctx, "two") }()
	t.ok(one.Resign(t.ctx))
	t.ok(<-won)
	leads("two")
	leader, err := one.Leader(t.ctx)
	t.ok(err)
	equal(t, "leader", string(leader.Kvs[0].Value), "two")
	t.ok(first.Close())
	t.ok(second.Close())
}

func memory(t *T) {
	for _, name := range []string{"a", "b", "c"} {
		t.put(name, "100")
	}
	// The STM reads at a revision that another node may not have applied yet.
	t.SetEndpoints(t.endpoints[0])
	levels := []concurrency.Isolation{
		concurrency.SerializableSnapshot, concurrency.Serializable, concurrency.RepeatableReads,
	}
	t.together(6, func(n int) error {
		from, to := t.dir+string("abc"[n%3]), t.dir+string("abc"[(n+1)%3])
		for range 5 {
			_, err := concurrency.NewSTM(t.Client, func(stm concurrency.STM) error {
				have, err := strconv.Atoi(stm.Get(from))
				if err != nil {
					return err
				}
				other, err := strconv.Atoi(stm.Get(to))
				if err != nil {
					return err
				}
				stm.Put(from, strconv.Itoa(have-7))
				stm.Put(to, strconv.Itoa(other+7))
				return nil
			}, concurrency.WithIsolation(levels[n%2]), concurrency.WithAbortContext(t.ctx))
			if err != nil {
				return err
			}
		}
		return nil
	})
	sum := 0
	for _, kv := range t.get("", clientv3.WithPrefix()).Kvs {
		have, err := strconv.Atoi(string(kv.Value))
		t.ok(err)
		sum += have
	}
	equal(t, "sum", sum, 300)
	stop := errors.New("stop")
	_, err := concurrency.NewSTM(t.Client, func(stm concurrency.STM) error {
		stm.Put(t.dir+"a", "wrong")
		return stop
	}, concurrency.WithIsolation(levels[2]))
	t.refused("aborted transaction", err, stop)
}

func queues(t *T) {
	queue, first := recipe.NewQueue(t.Client, t.dir+"queue"), recipe.NewPriorityQueue(t.Client, t.dir+"first")
	for n := range 5 {
		t.ok(queue.Enqueue(fmt.Sprint(n)))
		t.ok(first.Enqueue(fmt.Sprint(n), uint16(9-n)))
	}
	for n := range 5 {
		value, err := queue.Dequeue()
		t.ok(err)
		equal(t, "in order", value, fmt.Sprint(n))
		value, err = first.Dequeue()
		t.ok(err)
		equal(t, "priority order", value, fmt.Sprint(4-n))
	}
}

func barriers(t *T) {
	barrier := recipe.NewBarrier(t.Client, t.dir+"single")
	t.ok(barrier.Hold())
	passed := make(chan error, 1)
	go func() { passed <- barrier.Wait() }()
	t.ok(barrier.Release())
	t.ok(<-passed)
	t.together(4, func(int) error {
		session, err := concurrency.NewSession(t.Client, concurrency.WithContext(t.ctx))
		if err != nil {
			return err
		}
		defer session.Close()
		double := recipe.NewDoubleBarrier(session, t.dir+"double", 4)
		if err := double.Enter(); err != nil {
			return err
		}
		return double.Leave()
	})
}

func readersAndWriters(t *T) {
	var readers, writers atomic.Int32
	t.together(6, func(n int) error {
		session, err := concurrency.NewSession(t.Client, concurrency.WithContext(t.ctx))
		if err != nil {
			return err
		}
		defer session.Close()
		lock := recipe.NewRWMutex(session, t.dir+"lock")
		if n%3 == 0 {
			if err := lock.Lock(); err != nil {
				return err
			}
			if writers.Add(1) != 1 || readers.Load() != 0 {
				return errors.New("a writer does not hold the lock exclusively")
			}
			writers.Add(-1)
			return lock.Unlock()
		}
		if err := lock.RLock(); err != nil {
			return err
		}
		readers.Add(1)
		if writers.Load() != 0 {
			return errors.New("a reader and a writer both hold the lock")
		}
		readers.Add(-1)
		return lock.RUnlock()
	})
}
