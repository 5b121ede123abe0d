package main

import (
	"encoding/binary"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcd "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
)

const (
	directories      = 100
	keysPerDirectory = 100
	keys             = directories * keysPerDirectory
	valueBytes       = 256
	connections      = 12
	sendPeriod       = 2 * time.Millisecond
)

var (
	channels []channel
	value    = make([]byte, valueBytes)
)

// A phase is a period of a load, with the results of the requests that were due in it.
type phase struct {
	Rate           float64 `json:"rate"`
	Seconds        float64 `json:"seconds"`
	Outcomes       counts  `json:"outcomes"`
	MedianMs       float64 `json:"median_ms"`
	P99Ms          float64 `json:"p99_ms"`
	SendDelayP99Ms float64 `json:"send_delay_p99_ms"`

	mutex      sync.Mutex
	latencies  []time.Duration
	sendDelays []time.Duration
}

// record gives a failed request the latency of its deadline, so that fast refusals cannot improve a percentile.
func (p *phase) record(outcome string, due time.Time, timeout time.Duration) {
	latency := timeout
	if outcome == succeeded {
		latency = time.Since(due)
	}
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.Outcomes[outcome]++
	p.latencies = append(p.latencies, latency)
}

func percentileMs(samples []time.Duration, percent int) float64 {
	if len(samples) == 0 {
		return 0
	}
	slices.Sort(samples)
	return 1000 * samples[len(samples)*percent/100].Seconds()
}

func directory(index int) string {
	return fmt.Sprintf("/load/%d/", index%directories)
}

func key(index int) []byte {
	return fmt.Append(nil, directory(index), index/directories)
}

func putOperation(index int) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key(index), Value: value}}}
}

// request returns the method, the message and the minimum size of the response.
func request(workload string, index int) (string, proto.Message, int) {
	switch workload {
	case "put":
		return "Put", putOperation(index).GetRequestPut(), 1
	case "get":
		return "Range", &pb.RangeRequest{Key: key(index)}, valueBytes
	case "list":
		prefix := directory(index)
		return "Range", &pb.RangeRequest{Key: []byte(prefix), RangeEnd: []byte(etcd.GetPrefixRangeEnd(prefix))}, keysPerDirectory * valueBytes
	case "txn2":
		other := (index + 1 + rand.IntN(directories-1)) % keys
		exists := &pb.Compare{Key: key(index), Result: pb.Compare_GREATER, TargetUnion: &pb.Compare_Version{}}
		return "Txn", &pb.TxnRequest{Compare: []*pb.Compare{exists}, Success: []*pb.RequestOp{putOperation(index), putOperation(other)}}, 1
	}
	panic("unknown workload " + workload)
}

func submit(workload string, index int, deadline time.Time, done func(string)) {
	method, message, responseBytes := request(workload, index)
	body, err := proto.MarshalOptions{}.MarshalAppend(make([]byte, 5), message)
	must("encoding a request", err)
	binary.BigEndian.PutUint32(body[1:], uint32(len(body)-5))
	channels[rand.IntN(connections)] <- &call{method: "/etcdserverpb.KV/" + method, body: body, deadline: deadline, missing: responseBytes, done: done}
}

func execute(workload string, index int, timeout time.Duration) string {
	result := make(chan string, 1)
	submit(workload, index, time.Now().Add(timeout), func(outcome string) { result <- outcome })
	return <-result
}

// preload opens the connections, and writes every key.
func preload(c command) any {
	rand.NewChaCha8([32]byte{}).Read(value)
	for i := range connections {
		channels = append(channels, dial(c.Endpoints[i%len(c.Endpoints)]))
	}
	parallel(keys, c.Clients, func(i int) {
		if outcome := execute("put", i, seconds(c.Seconds)); outcome != succeeded {
			log.Fatalf("the preload failed: %s", outcome)
		}
	})
	return nil
}

// closedLoop counts each request in the phase in which it starts.
func closedLoop(c command) any {
	for _, p := range c.Phases {
		p.Outcomes = counts{}
	}
	begin, timeout := time.Now(), seconds(c.Seconds)
	parallel(c.Clients, c.Clients, func(int) {
		end := begin
		for _, p := range c.Phases {
			end = end.Add(seconds(p.Seconds))
			for due := time.Now(); due.Before(end); due = time.Now() {
				p.record(execute(c.Workload, rand.IntN(keys), timeout), due, timeout)
			}
		}
	})
	return summarize(c.Phases)
}

// openLoop runs the phases without a gap. A request's latency and deadline start at its scheduled time.
func openLoop(c command) any {
	var pending sync.WaitGroup
	begin, timeout := time.Now(), seconds(c.Seconds)
	for _, p := range c.Phases {
		p.Outcomes = counts{}
		for i := 0.0; i < p.Rate*p.Seconds; i++ {
			due := begin.Add(seconds(i / p.Rate))
			if early := time.Until(due); early > 0 {
				time.Sleep(max(early, sendPeriod))
			}
			pending.Add(1)
			submit(c.Workload, rand.IntN(keys), due.Add(timeout), func(outcome string) {
				p.record(outcome, due, timeout)
				pending.Done()
			})
			p.sendDelays = append(p.sendDelays, time.Since(due))
		}
		begin = begin.Add(seconds(p.Seconds))
	}
	pending.Wait()
	return summarize(c.Phases)
}

func summarize(phases []*phase) []*phase {
	for _, p := range phases {
		p.MedianMs, p.P99Ms, p.SendDelayP99Ms = percentileMs(p.latencies, 50), percentileMs(p.latencies, 99), percentileMs(p.sendDelays, 99)
	}
	return phases
}
