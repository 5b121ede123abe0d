// Command clients drives a cluster with etcd's own Go client and etcdctl.
//
// Each check covers behaviour that applications rely on, and also passes against a real etcd. A check prints "ok
// NAME" or "FAILED NAME: reason". The exit code is 1 if any check failed.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"os"
	"regexp"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// The timeout of one check, long enough for a heavily loaded machine.
var limit = 2 * time.Minute

// The credentials and the CA file of all clients.
var user, authority string

// withoutUsers are the checks that are skipped with authentication: they require it to be disabled, or would need
// separate options for a second cluster.
var withoutUsers = map[string]bool{
	"etcdctl auth": true, "a user's name without authentication": true, "etcdctl make-mirror": true,
}

type check struct {
	name string
	run  func(*T)
}

func main() {
	endpoints := flag.String("endpoints", "127.0.0.1:2379", "endpoints of a cluster that no other client uses")
	etcdctl := flag.String("etcdctl", "", "path of etcdctl; if empty, its checks are skipped")
	only := flag.String("run", "", "run only the checks whose names match this pattern")
	flag.StringVar(&user, "user", "", "NAME:PASSWORD, if authentication is enabled")
	flag.StringVar(&authority, "cacert", "", "CA file that verifies the nodes' certificates")
	flag.IntVar(&progressRequests, "progress-requests", 200, "number of progress requests on busy watches")
	flag.DurationVar(&limit, "timeout", limit, "timeout of each check")
	flag.Parse()

	checks := append(append(keys, watches...), leases...)
	checks = append(append(checks, recipes...), layers...)
	checks = append(append(checks, kube...), upkeep...)
	if *etcdctl != "" {
		checks = append(checks, commands...)
	}
	wanted := regexp.MustCompile(*only)
	all := strings.Split(*endpoints, ",")
	code := 0
	for _, check := range checks {
		if !wanted.MatchString(check.name) || user != "" && withoutUsers[check.name] {
			continue
		}
		if err := try(check, all, *etcdctl); err != nil {
			fmt.Printf("FAILED %s: %v\n", check.name, err)
			code = 1
		} else {
			fmt.Printf("ok %s\n", check.name)
		}
	}
	os.Exit(code)
}

// config binds all of a client's calls to the check's deadline, including those that take no context.
func config(ctx context.Context, endpoints []string) clientv3.Config {
	config := clientv3.Config{Context: ctx, Endpoints: endpoints, DialTimeout: limit, Logger: zap.NewNop()}
	config.Username, config.Password, _ = strings.Cut(user, ":")
	if authority != "" {
		trusted := x509.NewCertPool()
		pem, _ := os.ReadFile(authority)
		trusted.AppendCertsFromPEM(pem)
		config.TLS = &tls.Config{RootCAs: trusted}
	}
	return config
}

func try(check check, endpoints []string, etcdctl string) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	client, err := clientv3.New(config(ctx, endpoints))
	if err != nil {
		return err
	}
	defer client.Close()
	defer func() {
		if why, is := recover().(failure); is {
			err = fmt.Errorf("%s", string(why))
		}
	}()
	// Each run uses a new directory, so that the same cluster can be checked again.
	dir := fmt.Sprintf("/%d/%s/", time.Now().UnixNano(), strings.ReplaceAll(check.name, " ", "-"))
	check.run(&T{Client: client, ctx: ctx, dir: dir, endpoints: endpoints, etcdctl: etcdctl})
	return nil
}
