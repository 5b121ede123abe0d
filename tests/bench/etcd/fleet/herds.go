package main

import (
	"fmt"
	"sync/atomic"
	"time"
)

const (
	adminTimeout       = 40 * time.Second
	catchUpTimeout     = 30 * time.Second
	replacementPeriod  = 200 * time.Millisecond
	warmupRestorations = 100
)

var (
	admin *session
	// All sessions, and those that watch.
	sessions, herd []*session
	listings       atomic.Int64
	replacements   int
	probe          = encode(opExists, "/service", []byte{0})
)

// openAdmin avoids the first node, which the benchmark may kill.
func openAdmin(c command) {
	admin = newSession(c.Endpoints, 1, adminTimeout)
	sessions = append(sessions, admin)
	admin.require(create("/service", persistent), nodeExists)
}

// register opens sessions that each have an ephemeral znode.
func register(c command, count int, node func(int) int) []*session {
	opened := make([]*session, count)
	parallel(count, 50, func(i int) {
		opened[i] = newSession(c.Endpoints, node(i), seconds(c.Seconds))
		opened[i].require(create(fmt.Sprintf("/service/instance-%027d", len(sessions)+i), ephemeral), nodeExists)
	})
	sessions = append(sessions, opened...)
	return opened
}

// await waits until a condition holds for all live sessions, and returns the number of sessions for which it does not hold.
func await(some []*session, holds func(*session) bool) int64 {
	for deadline := time.Now().Add(catchUpTimeout); ; time.Sleep(50 * time.Millisecond) {
		failing, isFinal := int64(0), true
		for _, s := range some {
			if !holds(s) {
				failing, isFinal = failing+1, isFinal && s.isExpired()
			}
		}
		if isFinal || time.Now().After(deadline) {
			return failing
		}
	}
}

func openSessions(c command) any {
	openAdmin(c)
	herd = register(c, c.Clients, func(i int) int { return i })
	return nil
}

// checkSessions counts a session as lost unless it can complete a request.
func checkSessions(command) any {
	alive := map[*session]*atomic.Bool{}
	for _, s := range sessions {
		result := new(atomic.Bool)
		alive[s] = result
		go func() { result.Store(s.call(probe) == 0) }()
	}
	return counts{"lost": await(sessions, func(s *session) bool { return alive[s].Load() }), "lost_connections": lostConnections.Load()}
}

func watchChildren(command) any {
	list := encode(opGetChildren, "/service", []byte{1})
	parallel(len(herd), 16, func(i int) {
		s := herd[i]
		s.require(list)
		go func() {
			for range s.wakeups {
				s.current.Store(false)
				if s.call(list) == 0 {
					listings.Add(1)
					s.current.Store(true)
				}
			}
		}()
	})
	return nil
}

// deploy replaces children on a fixed schedule, and waits until every watcher has listed the final state.
func deploy(c command) any {
	var completed atomic.Int64
	total := int64(seconds(c.Seconds) / replacementPeriod)
	before, ticks := listings.Load(), time.Tick(replacementPeriod)
	for range total {
		<-ticks
		replacements++
		path := fmt.Sprint("/service/new-", replacements)
		go func() {
			removal := time.After(replacementPeriod)
			created := admin.call(create(path, persistent))
			<-removal
			deleted := admin.call(encode(opDelete, path, anyVersion))
			if (created == 0 || created == nodeExists) && (deleted == 0 || deleted == noNode) {
				completed.Add(1)
			}
		}()
	}
	await([]*session{admin}, func(*session) bool { return completed.Load() == total })
	last := admin.zxid.Load()
	behind := await(herd, func(s *session) bool { return s.current.Load() && s.zxid.Load() >= last })
	return counts{"listings": listings.Load() - before, "behind": behind, "failed": total - completed.Load()}
}

// prepareWatches connects the herd to the first node. That node never learns the watches, because it is killed next.
func prepareWatches(c command) any {
	openAdmin(c)
	admin.require(create("/config", persistent), nodeExists)
	parallel(c.Watches, 50, func(i int) { admin.require(create(watchedPath(i), persistent), nodeExists) })
	paths := encode(c.Watches)
	for i := range c.Watches {
		paths = append(paths, encode(watchedPath(i))...)
	}
	survivors := len(c.Endpoints) - 1
	idle := register(c, max(survivors, c.Clients*3/10), func(i int) int { return 1 + i%survivors })
	parallel(survivors, survivors, func(i int) {
		for range warmupRestorations {
			idle[i].require(idle[i].setWatches(paths))
		}
	})
	herd = register(c, c.Clients, func(int) int { return 0 })
	for _, s := range herd {
		s.watches.Store(&paths)
	}
	return nil
}

func watchedPath(index int) string {
	return fmt.Sprint("/config/", index)
}

func awaitWatches(command) any {
	return counts{"behind": await(herd, func(s *session) bool { return s.current.Load() })}
}

// triggerWatches changes the last watched znode, which must give each session its only event.
func triggerWatches(c command) any {
	go admin.call(encode(opSetData, watchedPath(c.Watches-1), "changed", anyVersion))
	return counts{"missed": await(herd, func(s *session) bool { return s.events.Load() == 1 })}
}
