package main

import (
	"cmp"
	"slices"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// The nanoseconds between two narrowed operations. The validator subtracts one from some return times.
const slot = 4

// narrow shrinks the interval of each operation to the earliest instant that its rank permits. The search for a
// linearization is otherwise exponential in the number of concurrent reads, and times out on a busy machine.
//
// Narrowing cannot hide a violation. A new interval lies within the original one, which has no end for a failed write,
// so each linearization of the new history is also one of the original. causes has the write of each rank, from rank 2.
func narrow(reports []report.ClientReport, causes []*porcupine.Operation) {
	type placed struct {
		op *porcupine.Operation
		// The write of a rank precedes the other operations of that rank.
		position int64
	}
	causeOf := map[*porcupine.Operation]int64{}
	for i, op := range causes {
		causeOf[op] = int64(i) + 2
	}
	var order []placed
	var compactions []*porcupine.Operation
	for op := range operations(reports) {
		if rank, ok := causeOf[op]; ok {
			order = append(order, placed{op, 2 * rank})
		} else if response := responseOf(op); response.Revision > 0 {
			order = append(order, placed{op, 2*response.Revision + 1})
		} else if response.Compact != nil {
			compactions = append(compactions, op)
		}
	}
	slices.SortFunc(order, func(a, b placed) int {
		return cmp.Or(cmp.Compare(a.position, b.position), cmp.Compare(a.op.Call, b.op.Call))
	})
	var previous int64
	for _, next := range order {
		if narrowAfter(next.op, previous) {
			previous = next.op.Call
		}
	}
	// A compaction follows the write of its rank, and every successful read of an earlier rank.
	for _, op := range compactions {
		rank := requestOf(op).Compact.Revision
		previous = 0
		for _, other := range order {
			read := requestOf(other.op).Range
			if other.position <= 2*rank || read != nil && read.Revision > 0 && read.Revision < rank {
				previous = max(previous, other.op.Call)
			}
		}
		narrowAfter(op, previous)
	}
}

// dropRedundantFailures removes the failed requests that no linearization needs, because each one multiplies the cost of
// the search. Those are the lease revocations that cause no rank, and a client's repetitions of a failed compaction, whose
// first attempt can take effect at any later time.
//
// The removal cannot hide a violation, because a failed request may have had no effect.
func dropRedundantFailures(reports []report.ClientReport, causes []*porcupine.Operation) {
	for i, client := range reports {
		var kept []porcupine.Operation
		failedCompactions := map[int64]bool{}
		for j := range client.KeyValue {
			op := &client.KeyValue[j]
			if request := requestOf(op); responseOf(op).Error != "" {
				if request.Type == model.LeaseRevoke && !slices.Contains(causes, op) {
					continue
				}
				if request.Type == model.Compact {
					if failedCompactions[request.Compact.Revision] {
						continue
					}
					failedCompactions[request.Compact.Revision] = true
				}
			}
			kept = append(kept, *op)
		}
		reports[i].KeyValue = kept
	}
}

// narrowAfter moves an operation to its earliest instant after a time. It returns false, and changes nothing, if the
// operation has returned by then. The validator rejects such a history.
func narrowAfter(op *porcupine.Operation, time int64) bool {
	call := max(op.Call, time+slot)
	if call >= op.Return && responseOf(op).Error == "" {
		return false
	}
	op.Call, op.Return = call, call+1
	return true
}
