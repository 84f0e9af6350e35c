// Command fields checks that two servers set the same fields in the responses of every method in etcd's protobuf
// descriptors, and fail with the same errors, over gRPC and JSON.
//
//	fields PROGRAM ETCD
//
// Each line of the output starts with "pass" or "FAIL". A method fails if the script never calls it successfully.
package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"conformance/internal/api"
	"conformance/internal/cluster"
	"conformance/internal/must"
)

// object is a message in its JSON form, which has only the fields that are set.
type object = map[string]any

func parse(text []byte) (message object) {
	must.Do(json.Unmarshal(text, &message))
	return message
}

// addFields adds the path of each field in value. Clients compare the reason of a cancellation, so it is included.
func addFields(paths map[string]bool, path string, value any) {
	switch value := value.(type) {
	case object:
		for name, inner := range value {
			paths[path+name] = true
			addFields(paths, path+name+".", inner)
		}
	case []any:
		for _, inner := range value {
			addFields(paths, path, inner)
		}
	case string:
		if path == "cancel_reason." {
			paths[fmt.Sprintf("%q", value)] = true
		}
	}
}

// describe lists the fields of each response. Repetitions are omitted, since servers may divide a stream differently.
func describe(responses []object) string {
	var all []string
	for _, response := range responses {
		paths := map[string]bool{}
		addFields(paths, "", response)
		all = append(all, fmt.Sprint(slices.Sorted(maps.Keys(paths))))
	}
	return strings.Join(slices.Compact(all), " ")
}

type record struct{ call, outcome string }

// session sends requests to one cluster, and records their outcomes.
type session struct {
	nodes     *cluster.Cluster
	transport transport
	// node receives the requests. They carry token, which the records call user.
	node        int
	user, token string
	records     []record
	succeeded   map[string]bool
}

// send reads count responses, or all if count is 0. It records nothing.
func (s *session) send(name string, count int, requests ...string) ([]object, *failure) {
	methods := api.Methods()
	index := slices.IndexFunc(methods, func(it protoreflect.MethodDescriptor) bool { return string(it.Name()) == name })
	return s.transport(call{s.nodes.Endpoint(s.node), s.token, methods[index], requests, count})
}

func (s *session) record(name, request string, responses []object, failed *failure) {
	outcome := describe(responses)
	if failed != nil {
		outcome += fmt.Sprintf("%+v", *failed)
	} else {
		s.succeeded[name] = true
	}
	s.records = append(s.records, record{fmt.Sprintf("%s %.80s %s", name, strings.Join(strings.Fields(request), ""), s.user), outcome})
}

// stream records the first count responses to requests.
func (s *session) stream(name string, count int, requests ...string) []object {
	responses, failed := s.send(name, count, requests...)
	s.record(name, strings.Join(requests, ""), responses, failed)
	return responses
}

// call records all responses to a request, and returns the first one, if any.
func (s *session) call(name, format string, args ...any) object {
	return append(s.stream(name, 0, fmt.Sprintf(format, args...)), nil)[0]
}

func run(program string, transport transport) *session {
	// No test waits for an election, and one on a busy machine would fail requests.
	flags := []string{"--bcrypt-cost=4", "--strict-reconfig-check=false", "--election-timeout=3000"}
	nodes := cluster.New(program, 25500, cluster.Options{AsEtcd: true, Flags: flags})
	defer nodes.Close()
	s := &session{nodes: nodes, transport: transport, succeeded: map[string]bool{}}
	s.script()
	return s
}

func compare(protocol string, transport transport) {
	ours, theirs := run(os.Args[1], transport), run(os.Args[2], transport)
	for i, found := range ours.records {
		if expected := theirs.records[i].outcome; found.outcome != expected {
			fmt.Printf("FAIL %s %s: etcd: %s; here: %s\n", protocol, found.call, expected, found.outcome)
		} else {
			fmt.Println("pass", protocol, found.call)
		}
	}
	for _, method := range api.Methods() {
		if !theirs.succeeded[string(method.Name())] {
			fmt.Printf("FAIL %s %s: no call succeeds\n", protocol, method.Name())
		}
	}
}

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: fields PROGRAM ETCD")
		os.Exit(2)
	}
	compare("gRPC", overGRPC)
	compare("JSON", overJSON)
}
