package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const holdersPrefix = "/holders/all/"

// A holder is one of etcd's Go clients, with its own connection, a lease, a key and a watch.
type holder struct {
	client *etcd.Client
	// Whether the library has reported the lease as lost, which it also does after one TTL without a response.
	interrupted atomic.Bool
}

var holders []holder

func grantLeases(c command) any {
	holders = make([]holder, c.Clients)
	parallel(c.Clients, 16, func(i int) {
		client, err := etcd.New(etcd.Config{Endpoints: []string{c.Endpoints[i%len(c.Endpoints)]}, Logger: zap.NewNop()})
		must("connecting", err)
		lease, err := client.Grant(context.Background(), int64(c.Seconds))
		must("granting a lease", err)
		holders[i].client = client
		go holders[i].renew(lease.ID)
		_, err = client.Put(context.Background(), fmt.Sprint(holdersPrefix, i), "v", etcd.WithLease(lease.ID))
		must("attaching a key", err)
		client.Watch(context.Background(), "/config/app/flag")
	})
	return nil
}

// renew never gives up, so a missing key proves that the servers have expired the lease.
func (h *holder) renew(lease etcd.LeaseID) {
	for ; ; time.Sleep(time.Second) {
		renewals, err := h.client.KeepAlive(context.Background(), lease)
		must("renewing a lease", err)
		for range renewals {
		}
		h.interrupted.Store(true)
	}
}

func checkLeases(command) any {
	list := func() (*etcd.GetResponse, error) {
		return holders[0].client.Get(context.Background(), holdersPrefix, etcd.WithPrefix())
	}
	response, err := list()
	// The servers may still be working off an overload.
	for retries := 30; err != nil && retries > 0; retries-- {
		time.Sleep(time.Second)
		response, err = list()
	}
	must("listing the leases' keys", err)
	exists := map[string]bool{}
	for _, item := range response.Kvs {
		exists[string(item.Key)] = true
	}
	result := counts{"expired": int64(len(holders) - len(exists)), "lost": 0}
	for i := range holders {
		if holders[i].interrupted.Load() || !exists[fmt.Sprint(holdersPrefix, i)] {
			result["lost"]++
		}
	}
	return result
}
