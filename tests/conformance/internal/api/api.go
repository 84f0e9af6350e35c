// Package api lists etcd's client API from its protobuf descriptors.
package api

import (
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Methods returns every method of every service that etcd defines for clients.
func Methods() (all []protoreflect.MethodDescriptor) {
	for _, member := range []proto.Message{&etcdserverpb.RangeRequest{}, &v3lockpb.LockRequest{}, &v3electionpb.LeaderKey{}} {
		for _, service := range List(member.ProtoReflect().Descriptor().ParentFile().Services()) {
			all = append(all, List(service.Methods())...)
		}
	}
	return all
}

// JSONPaths returns the paths at which the JSON gateway serves a method.
func JSONPaths(method protoreflect.MethodDescriptor) (paths []string) {
	if rule := proto.GetExtension(method.Options(), annotations.E_Http).(*annotations.HttpRule); rule != nil {
		for _, binding := range append([]*annotations.HttpRule{rule}, rule.AdditionalBindings...) {
			paths = append(paths, binding.GetPost())
		}
	}
	return paths
}

// Messages returns every message that the requests and responses of these methods can contain.
func Messages() (all []protoreflect.MessageDescriptor) {
	seen := map[protoreflect.FullName]bool{}
	var add func(protoreflect.MessageDescriptor)
	add = func(message protoreflect.MessageDescriptor) {
		if message == nil || seen[message.FullName()] {
			return
		}
		seen[message.FullName()] = true
		all = append(all, message)
		for _, field := range List(message.Fields()) {
			add(field.Message())
		}
	}
	for _, method := range Methods() {
		add(method.Input())
		add(method.Output())
	}
	return all
}

// List converts a list of descriptors to a slice.
func List[T any](list interface {
	Len() int
	Get(int) T
}) (all []T) {
	for i := range list.Len() {
		all = append(all, list.Get(i))
	}
	return all
}
