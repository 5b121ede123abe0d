package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
	"golang.org/x/time/rate"
)

const (
	// etcd's 200 ms would fail most requests on a busy machine, and a failed request proves little.
	requestTimeout = 2 * time.Second
	// The time for the first read, and again for the end of a run.
	limit          = time.Minute
	retryPause     = 50 * time.Millisecond
	progressPeriod = 50 * time.Millisecond
	// The subdirectory of a report with the histories, in etcd's format.
	historiesDir = "histories"
)

// A workload is one of etcd's traffic generators. Each key prefix has its own clients.
type workload struct {
	traffic  traffic.Traffic
	prefixes []string
}

// Keys without a slash are spread over all groups, and the keys of a directory can be split. The Kubernetes traffic
// ignores the prefix, and always uses the same directory.
var workloads = map[string]workload{
	"etcd":                     {traffic.EtcdPutDeleteLease, []string{"key", "/registry/pods/key"}},
	"kubernetes":               {traffic.Kubernetes, []string{""}},
	"kubernetes-create-delete": {traffic.KubernetesCreateDelete, []string{""}},
}

// A recording is one run of a workload.
type recording struct {
	logger    *zap.Logger
	endpoints []string
	clients   *client.ClientSet
	// Closing finish ends the traffic. loops counts the goroutines that wait for it.
	finish chan struct{}
	loops  sync.WaitGroup
}

// record runs a workload and saves its histories, even if the run fails.
func record(logger *zap.Logger, dir, name string, endpoints []string) error {
	work, ok := workloads[name]
	if !ok {
		return fmt.Errorf("unknown traffic %q", name)
	}
	detail := &report.TrafficDetail{ExpectUniqueRevision: work.traffic.ExpectUniqueRevision()}
	saved, err := report.NewTestReport(logger, filepath.Join(dir, historiesDir), nil, detail)
	if err != nil {
		return err
	}
	traffic.RequestTimeout = requestTimeout
	r := &recording{
		logger:    logger,
		endpoints: endpoints,
		clients:   client.NewSet(identity.NewIDProvider(), time.Now()),
		finish:    make(chan struct{}),
	}
	err = r.run(work)
	saved.SetClientReports(r.clients.Reports())
	return errors.Join(err, saved.SaveEtcdData())
}

func (r *recording) run(work workload) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	control, err := r.clients.NewClient(r.endpoints)
	if err != nil {
		return err
	}
	// The model requires a read of the empty store.
	empty, err := retry(ctx, func(ctx context.Context) (*clientv3.GetResponse, error) { return control.Get(ctx, "key") })
	if err != nil {
		return fmt.Errorf("the first read failed: %w", err)
	}
	changes := &journal{last: empty.Header.Revision}
	watcher, err := r.clients.NewClient(r.endpoints)
	if err != nil {
		return err
	}
	go changes.follow(ctx, watcher)
	r.loops.Go(func() { r.requestProgress(ctx, watcher) })
	r.loops.Go(func() { changes.compactUntil(ctx, r.finish, control) })
	lastRevision, collected := make(chan int64, 1), make(chan error, 1)
	go func() {
		collected <- client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg: r.logger, Endpoints: r.endpoints, MaxRevisionChan: lastRevision, ClientSet: r.clients,
		})
	}()
	if err := r.startTraffic(ctx, work); err != nil {
		return err
	}

	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		return err
	}
	defer time.AfterFunc(limit, cancel).Stop()
	err = await(ctx, changes.missingCoverage)
	close(r.finish)
	r.loops.Wait()
	if err != nil {
		return err
	}

	// A last write bounds the history, and every watcher of all keys must receive it.
	last, err := retry(ctx, func(ctx context.Context) (*clientv3.PutResponse, error) {
		return control.Put(ctx, "tombstone", strconv.Itoa(r.clients.IdentityProvider().NewRequestID()))
	})
	if err != nil {
		return fmt.Errorf("the last write failed: %w", err)
	}
	lastRevision <- last.Header.Revision
	select {
	case err = <-collected:
	case <-ctx.Done():
		err = errors.New("the watcher of a node did not receive the last write")
	}
	return errors.Join(err, await(ctx, func() error { return changes.missingRevision(last.Header.Revision) }))
}

// startTraffic starts etcd's key-value and watch loops.
func (r *recording) startTraffic(ctx context.Context, work workload) error {
	profile := traffic.KeyValueVeryLow
	profile.MemberClientCount /= len(work.prefixes)
	profile.ClusterClientCount /= len(work.prefixes)
	param := traffic.RunTrafficLoopParam{
		QPSLimiter:                         rate.NewLimiter(rate.Limit(profile.MaximalQPS), profile.BurstableQPS),
		IDs:                                r.clients.IdentityProvider(),
		LeaseIDStorage:                     identity.NewLeaseIDStorage(),
		NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(profile.MaxNonUniqueRequestConcurrency),
		Storage:                            traffic.NewKubernetesStorage(),
		Finish:                             r.finish,
	}
	watches := traffic.WatchDefault
	watches.MemberClientCount /= len(work.prefixes)
	watches.ClusterClientCount /= len(work.prefixes)
	for _, prefix := range work.prefixes {
		param.KeyStore = traffic.NewKeyStore(10, prefix)
		err := traffic.SimulateKeyValueTraffic(ctx, &r.loops, &profile, r.endpoints, r.clients, work.traffic, param)
		if err != nil {
			return err
		}
		watching := withProgressRequests{work.traffic, r}
		err = traffic.SimulateWatchTraffic(ctx, &r.loops, &watches, r.endpoints, r.clients, watching, traffic.RunWatchLoopParam{
			Config: watches, QPSLimiter: param.QPSLimiter, KeyStore: param.KeyStore, Storage: param.Storage,
			Finish: r.finish, Logger: r.logger,
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// withProgressRequests adds progress requests to a watch loop. etcd's suite sends them only on idle watches.
type withProgressRequests struct {
	traffic.Traffic
	recording *recording
}

func (t withProgressRequests) RunWatchLoop(ctx context.Context, c *client.RecordingClient, p traffic.RunWatchLoopParam) {
	// The client selects a stream by the context's metadata, and only the Kubernetes traffic requires a leader.
	stream := ctx
	if t.ExpectUniqueRevision() {
		stream = clientv3.WithRequireLeader(ctx)
	}
	t.recording.loops.Go(func() { t.recording.requestProgress(stream, c) })
	t.Traffic.RunWatchLoop(ctx, c, p)
}

func (r *recording) requestProgress(ctx context.Context, c *client.RecordingClient) {
	for {
		select {
		case <-r.finish:
			return
		case <-time.After(progressPeriod):
		}
		attempt, cancel := context.WithTimeout(ctx, requestTimeout)
		// Requests fail while a node is down. The journal verifies that notifications arrive.
		_ = c.RequestProgress(attempt)
		cancel()
	}
}

// await polls until missing returns nil. It returns the last error if the context ends first.
func await(ctx context.Context, missing func() error) error {
	for {
		err := missing()
		if err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(retryPause)
	}
}

// retry repeats a request until it succeeds. The client records every attempt.
func retry[T any](ctx context.Context, request func(context.Context) (T, error)) (response T, err error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err = await(ctx, func() error {
		attempt, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		response, err = request(attempt)
		return err
	})
	return response, err
}
