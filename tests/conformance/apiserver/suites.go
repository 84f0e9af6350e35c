// Package apiserver pins the Kubernetes packages whose tests are run. It is a module of its own because it replaces
// etcd's server module.
package apiserver

import (
	_ "k8s.io/apiserver/pkg/registry/generic/registry"
	_ "k8s.io/apiserver/pkg/storage/cacher"
	_ "k8s.io/apiserver/pkg/storage/etcd3"
	_ "k8s.io/apiserver/pkg/storage/etcd3/testserver"
)
