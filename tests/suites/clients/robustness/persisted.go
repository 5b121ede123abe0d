package main

import (
	"fmt"
	"math"
	"slices"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// persistedRequests returns the requests that changed a key, in the order of their ranks, and the operation of each
// rank. etcd's suite reads the requests from the write-ahead log, but a sharded cluster has no single log.
//
// An acknowledged transaction names its own rank. Any other rank belongs to the lease revocation or the failed
// transaction that causes its events in the model. Events only select a request: the validators derive the expected
// events, and their order, from that request.
func persistedRequests(reports []report.ClientReport, revisions ranks) (persisted []model.EtcdRequest, causes []*porcupine.Operation, err error) {
	lastRank := int64(len(revisions)) + 1
	acknowledged := map[int64]*porcupine.Operation{}
	var all []porcupine.Operation
	var candidates []*porcupine.Operation
	for op := range operations(reports) {
		all = append(all, *op)
		request, response := requestOf(op), responseOf(op)
		switch {
		case isAcknowledgedChange(op) && acknowledged[response.Revision] != nil:
			return nil, nil, fmt.Errorf("two writes were acknowledged with revision %d", revisions[response.Revision-2])
		case isAcknowledgedChange(op):
			acknowledged[response.Revision] = op
		case request.Type == model.LeaseRevoke, request.Type == model.Txn && response.Error != "":
			candidates = append(candidates, op)
		}
	}
	observed := map[int64]map[string]model.Event{}
	for event := range events(reports) {
		if observed[event.Revision] == nil {
			observed[event.Revision] = map[string]model.Event{}
		}
		observed[event.Revision][event.Key] = event.Event
	}
	// A write was sent before any later write returned.
	sentBefore := make([]int64, lastRank+2)
	sentBefore[lastRank+1] = math.MaxInt64
	for rank := lastRank; rank >= 2; rank-- {
		sentBefore[rank] = sentBefore[rank+1]
		if op := acknowledged[rank]; op != nil {
			sentBefore[rank] = min(sentBefore[rank], op.Return)
		}
	}

	state := model.DeterministicModel(model.ModelKeys(all)).Init().(model.EtcdState)
	for rank := int64(2); rank <= lastRank; rank++ {
		op := acknowledged[rank]
		if op == nil {
			index := findCause(state, candidates, observed[rank], sentBefore[rank])
			if index < 0 {
				return nil, nil, fmt.Errorf("no request causes the events of revision %d: %v", revisions[rank-2], observed[rank])
			}
			op = candidates[index]
			candidates = slices.Delete(candidates, index, index+1)
		}
		requests := withLeaseGrants(state, requestOf(op))
		persisted, causes = append(persisted, requests...), append(causes, op)
		if state = apply(state, requests); state.Revision != rank {
			return nil, nil, fmt.Errorf("the write that was acknowledged with revision %d changes nothing in the model", revisions[rank-2])
		}
	}
	return persisted, causes, nil
}

// findCause returns the index of the candidate that causes the events and the fewest other changes, or -1. A deletion
// and a revocation can have the same effect. The deletion is then chosen, because the validator drops a failed deletion
// that is not in the list, but keeps every revocation.
func findCause(state model.EtcdState, candidates []*porcupine.Operation, observed map[string]model.Event, sentBefore int64) int {
	best, fewest := -1, math.MaxInt
	for index, op := range candidates {
		if op.Call >= sentBefore {
			continue
		}
		next := apply(state, withLeaseGrants(state, requestOf(op)))
		changes, matches := 0, 0
		for i, key := range next.Keys {
			value := next.KeyValues[i]
			if value == state.KeyValues[i] {
				continue
			}
			changes++
			caused := model.Event{Type: model.DeleteOperation, Key: key}
			if value != nil {
				caused = model.Event{Type: model.PutOperation, Key: key, Value: value.Value}
			}
			if observed[key] == caused {
				matches++
			}
		}
		if matches == len(observed) && (changes < fewest || changes == fewest && requestOf(op).Type == model.Txn) {
			best, fewest = index, changes
		}
	}
	return best
}

// withLeaseGrants precedes a request by the grants of the leases that it needs, because grants have no rank.
func withLeaseGrants(state model.EtcdState, request model.EtcdRequest) (requests []model.EtcdRequest) {
	if request.Type == model.Txn {
		for _, op := range request.Txn.AllOperations() {
			if id := op.Put.LeaseID; id != 0 && !slices.Contains(state.Leases, id) {
				requests = append(requests, model.EtcdRequest{Type: model.LeaseGrant, LeaseGrant: &model.LeaseGrantRequest{LeaseID: id}})
			}
		}
	}
	return append(requests, request)
}

func apply(state model.EtcdState, requests []model.EtcdRequest) model.EtcdState {
	for _, request := range requests {
		state, _ = state.Step(request)
	}
	return state
}
