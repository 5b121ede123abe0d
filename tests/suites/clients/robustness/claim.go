package main

import (
	"slices"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// The key that a follower writes in etcd during its promotion. No recorded client writes or reads it.
const claimKey = "caucus-follow-claim"

// dropClaimEvents removes the events of the claim, whose revisions then count as gaps.
func dropClaimEvents(reports []report.ClientReport) {
	isClaim := func(event model.WatchEvent) bool { return event.Key == claimKey }
	for watch := range watches(reports) {
		kept := watch.Responses[:0]
		for _, response := range watch.Responses {
			hadEvents := len(response.Events) > 0
			response.Events = slices.DeleteFunc(response.Events, isClaim)
			if !hadEvents || len(response.Events) > 0 {
				kept = append(kept, response)
			}
		}
		watch.Responses = kept
	}
}
