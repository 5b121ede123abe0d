// Command old writes, watches and requests the status with a client that sends no host in the `:authority`
// header: client/v3 3.5.0, as used by Kubernetes 1.22 and 1.23.
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	if err := run(strings.Split(os.Args[1], ",")); err != nil {
		fmt.Println("FAILED", err)
		os.Exit(1)
	}
	fmt.Println("ok")
}

func run(endpoints []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: time.Minute, Context: ctx})
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer client.Close()
	watch := client.Watch(ctx, "/old/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	if told := <-watch; !told.Created {
		return fmt.Errorf("watch: %v", told.Err())
	}
	// The first calls send `:authority` as a literal; later calls refer to it in the HPACK table.
	for n := range 20 {
		if _, err := client.Put(ctx, "/old/a", fmt.Sprint(n)); err != nil {
			return fmt.Errorf("put: %w", err)
		}
		if told := <-watch; len(told.Events) != 1 || string(told.Events[0].Kv.Value) != fmt.Sprint(n) {
			return fmt.Errorf("watch: %v %v", told.Events, told.Err())
		}
	}
	for _, endpoint := range endpoints {
		if _, err := client.Status(ctx, endpoint); err != nil {
			return fmt.Errorf("status of %s: %w", endpoint, err)
		}
	}
	return nil
}
