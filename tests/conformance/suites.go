//go:build pinned

// Package conformance imports the package whose tests are run, so that `go mod tidy` keeps their dependencies.
package conformance

import (
	_ "go.etcd.io/etcd/tests/v3/common"
	_ "go.etcd.io/etcd/tests/v3/framework"
)
