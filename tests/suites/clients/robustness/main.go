// Command robustness runs the traffic, the model and the validators of etcd's robustness suite against a cluster.
//
//	robustness record REPORT TRAFFIC ENDPOINTS
//	robustness validate REPORT
//
// "record" sends traffic until its standard input is closed, and saves the clients' histories unchanged in the
// directory REPORT. It prints the key of every event, so that its caller can aim faults at keys in use. "validate"
// checks such a directory. README.md lists every difference from etcd's own test.
package main

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"go.uber.org/zap"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "FAILED", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	config := zap.NewDevelopmentConfig()
	config.Level.SetLevel(zap.WarnLevel)
	config.DisableStacktrace = true
	logger, err := config.Build()
	if err != nil {
		return err
	}
	switch {
	case len(args) == 4 && args[0] == "record":
		return record(logger, args[1], args[2], strings.Split(args[3], ","))
	case len(args) == 2 && args[0] == "validate":
		return validateReport(logger, args[1])
	}
	return errors.New("usage: robustness record REPORT TRAFFIC ENDPOINTS, or robustness validate REPORT")
}
