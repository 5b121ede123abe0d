package main

import (
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
)

// The search for a linearization fails the run if it takes longer.
const linearizationTimeout = time.Minute

// validateReport checks the histories in a directory, and prints their size.
func validateReport(logger *zap.Logger, dir string) error {
	reports, err := report.LoadClientReports(filepath.Join(dir, historiesDir))
	if err != nil {
		return err
	}
	detail, err := report.LoadTrafficDetail(filepath.Join(dir, historiesDir))
	if err != nil {
		return err
	}
	printSize(reports)
	// Both checks run, so that a failure shows the verdict of etcd's validators.
	disorder := checkOrder(reports)
	config := validate.Config{ExpectRevisionUnique: detail.ExpectUniqueRevision}
	return errors.Join(validateRanks(logger, dir, config, reports), disorder)
}

// validateRanks replaces the revisions by their ranks, and runs etcd's validators. If they reject the histories, it
// saves the revision of each rank and a visualization.
func validateRanks(logger *zap.Logger, dir string, config validate.Config, reports []report.ClientReport) error {
	dropClaimEvents(reports)
	revisions := ranksOf(reports)
	if err := revisions.replace(reports); err != nil {
		return err
	}
	persisted, causes, err := persistedRequests(reports, revisions)
	if err != nil {
		return err
	}
	narrow(reports, causes)
	dropRedundantFailures(reports, causes)
	result := validate.ValidateAndReturnVisualize(logger, config, reports, persisted, linearizationTimeout)
	if err = result.Error(); err == nil {
		// A validator that did not run reports no error.
		for _, part := range []validate.Result{result.Linearization.Result, result.Watch, result.Serializable} {
			if part.Status != validate.Success {
				return errors.New("a validator did not run")
			}
		}
		return nil
	}
	table := []byte("rank revision\n")
	for _, revision := range revisions {
		table = fmt.Appendln(table, revisions.at(revision), revision)
	}
	err = errors.Join(err, os.WriteFile(filepath.Join(dir, "ranks.txt"), table, 0o644))
	if search := result.Linearization; search.Status == validate.Failure {
		err = errors.Join(err, porcupine.VisualizePath(search.Model, search.Info, filepath.Join(dir, "history.html")))
	}
	return err
}

func printSize(reports []report.ClientReport) {
	var answered, unknown, compactions, delivered, notifications int
	for op := range operations(reports) {
		request, response := requestOf(op), responseOf(op)
		if response.Error == "" {
			answered++
		} else if !request.IsRead() {
			unknown++
		}
		if response.Compact != nil {
			compactions++
		}
	}
	for watch := range watches(reports) {
		for _, response := range watch.Responses {
			delivered += len(response.Events)
			if response.IsProgressNotify {
				notifications++
			}
		}
	}
	fmt.Printf("%d responses, %d failed writes, %d events, %d progress notifications, %d compactions\n",
		answered, unknown, delivered, notifications, compactions)
}

func requestOf(op *porcupine.Operation) model.EtcdRequest {
	return op.Input.(model.EtcdRequest)
}

func responseOf(op *porcupine.Operation) model.MaybeEtcdResponse {
	return op.Output.(model.MaybeEtcdResponse)
}

func operations(reports []report.ClientReport) iter.Seq[*porcupine.Operation] {
	return func(yield func(*porcupine.Operation) bool) {
		for _, client := range reports {
			for i := range client.KeyValue {
				if !yield(&client.KeyValue[i]) {
					return
				}
			}
		}
	}
}

func watches(reports []report.ClientReport) iter.Seq[*model.WatchOperation] {
	return func(yield func(*model.WatchOperation) bool) {
		for _, client := range reports {
			for i := range client.Watch {
				if !yield(&client.Watch[i]) {
					return
				}
			}
		}
	}
}

func events(reports []report.ClientReport) iter.Seq[*model.WatchEvent] {
	return func(yield func(*model.WatchEvent) bool) {
		for watch := range watches(reports) {
			for _, response := range watch.Responses {
				for i := range response.Events {
					if !yield(&response.Events[i]) {
						return
					}
				}
			}
		}
	}
}
