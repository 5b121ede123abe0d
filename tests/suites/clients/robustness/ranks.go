package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// ranks lists the revisions that changed a key, in ascending order. etcd's model expects them to be 2, 3, 4 and so on.
type ranks []int64

// ranksOf collects the revisions of all events and of all acknowledged transactions that changed a key.
func ranksOf(reports []report.ClientReport) ranks {
	var revisions ranks
	for op := range operations(reports) {
		if isAcknowledgedChange(op) {
			revisions = append(revisions, responseOf(op).Revision)
		}
	}
	for event := range events(reports) {
		revisions = append(revisions, event.Revision)
	}
	slices.Sort(revisions)
	return slices.Compact(revisions)
}

// isAcknowledgedChange returns whether an operation is a transaction whose response reports a put or a deletion.
func isAcknowledgedChange(op *porcupine.Operation) bool {
	request, response := requestOf(op).Txn, responseOf(op).Txn
	if response == nil {
		return false
	}
	branch := request.OperationsOnSuccess
	if response.Failure {
		branch = request.OperationsOnFailure
	}
	return slices.ContainsFunc(branch, func(op model.EtcdOperation) bool { return op.Type == model.PutOperation }) ||
		slices.ContainsFunc(response.Results, func(result model.EtcdOperationResult) bool { return result.Deleted > 0 })
}

// at returns the rank of the state at a revision. Zero and negative revisions have special meanings, and are kept.
func (r ranks) at(revision int64) int64 {
	if revision <= 0 {
		return revision
	}
	changes, _ := slices.BinarySearch(r, revision+1)
	return int64(changes) + 1
}

// from returns the rank of the first change at or after a revision.
func (r ranks) from(revision int64) int64 {
	if revision <= 0 {
		return revision
	}
	changes, _ := slices.BinarySearch(r, revision)
	return int64(changes) + 2
}

// replace replaces every revision in the reports by its rank. It fails if a key's revision is not that of a change.
func (r ranks) replace(reports []report.ClientReport) error {
	var err error
	exact := func(revision *int64) {
		if _, found := slices.BinarySearch(r, *revision); !found && *revision != 0 && err == nil {
			err = fmt.Errorf("a key has revision %d, which no response to a write and no event has", *revision)
		}
		*revision = r.at(*revision)
	}
	for op := range operations(reports) {
		r.replaceInOperation(op, exact)
	}
	for watch := range watches(reports) {
		watch.Request.Revision = r.from(watch.Request.Revision)
		for i := range watch.Responses {
			watch.Responses[i].Revision = r.at(watch.Responses[i].Revision)
		}
	}
	for event := range events(reports) {
		exact(&event.Revision)
		if event.PrevValue != nil {
			exact(&event.PrevValue.ModRevision)
		}
	}
	return err
}

func (r ranks) replaceInOperation(op *porcupine.Operation, exact func(*int64)) {
	request, response := requestOf(op), responseOf(op)
	switch request.Type {
	case model.Range:
		request.Range.Revision = r.at(request.Range.Revision)
	case model.Compact:
		request.Compact.Revision = r.at(request.Compact.Revision)
	case model.Txn:
		for i := range request.Txn.Conditions {
			exact(&request.Txn.Conditions[i].ExpectedRevision)
		}
	}
	inRange := func(read model.RangeResponse) {
		for i := range read.KVs {
			exact(&read.KVs[i].ModRevision)
		}
	}
	if response.Range != nil {
		inRange(*response.Range)
	}
	if response.Txn != nil {
		for _, result := range response.Txn.Results {
			inRange(result.RangeResponse)
		}
	}
	response.Revision = r.at(response.Revision)
	op.Output, op.Metadata = response, response
}

// checkOrder checks the real revisions for the faults that ranks would hide: a revision can decrease within a gap, and
// keep its rank.
func checkOrder(reports []report.ClientReport) error {
	return errors.Join(checkHeaders(reports), checkNotifications(reports))
}

// checkHeaders verifies that no response has a lower revision than one that arrived before its request was sent.
func checkHeaders(reports []report.ClientReport) error {
	var answered []*porcupine.Operation
	for op := range operations(reports) {
		if responseOf(op).Revision > 0 {
			answered = append(answered, op)
		}
	}
	// The order is by descending revision and call, so a visited operation that precedes another has a higher revision.
	slices.SortFunc(answered, func(a, b *porcupine.Operation) int {
		return cmp.Or(cmp.Compare(responseOf(b).Revision, responseOf(a).Revision), cmp.Compare(b.Call, a.Call))
	})
	// The visited operation that returned first.
	var first *porcupine.Operation
	for _, op := range answered {
		if first != nil && first.Return < op.Call {
			return fmt.Errorf("headers: a %s that began at %v returned revision %d, after a %s had returned %d",
				requestOf(op).Type, time.Duration(op.Call), responseOf(op).Revision, requestOf(first).Type, responseOf(first).Revision)
		}
		if first == nil || op.Return < first.Return {
			first = op
		}
	}
	return nil
}

// checkNotifications verifies that no progress notification lies below an earlier one, or below its watch's start
// minus one.
func checkNotifications(reports []report.ClientReport) error {
	for watch := range watches(reports) {
		reached := watch.Request.Revision - 1
		for _, response := range watch.Responses {
			if !response.IsProgressNotify {
				continue
			}
			if response.Revision < reached {
				return fmt.Errorf("notifications: the watch %+v had reached revision %d, and received a notification of %d at %v",
					watch.Request, reached, response.Revision, response.Time)
			}
			reached = response.Revision
		}
	}
	return nil
}
