package main

import (
	"fmt"
	"os"
	"strings"
	"time"

	"conformance/internal/cluster"
	"conformance/internal/must"
)

// script calls every method. Keys and values are four letters, which are valid base64.
func (s *session) script() {
	s.maintenance()
	s.keys()
	s.watches()
	s.leases()
	s.locks()
	s.users()
	s.members()
}

// status returns the id of a node and that of its leader.
func (s *session) status(node int) (id, leader any) {
	other := *s
	other.node = node
	responses, failed := other.send("Status", 0, `{}`)
	if failed != nil {
		panic(fmt.Sprintf("the status of node %d: %+v", node, *failed))
	}
	return responses[0]["header"].(object)["member_id"], responses[0]["leader"]
}

// eventually repeats a request until its response is ready, and records the last outcome.
func (s *session) eventually(name, request string, isReady func(object) bool) {
	for end := time.Now().Add(timeout); ; time.Sleep(100 * time.Millisecond) {
		if responses, failed := s.send(name, 0, request); failed == nil && isReady(responses[0]) || time.Now().After(end) {
			s.record(name, request, responses, failed)
			return
		}
	}
}

// maintenance leaves node 0 as the leader.
func (s *session) maintenance() {
	first, leader := s.status(0)
	for node := range cluster.Size {
		if id, _ := s.status(node); id == leader {
			s.node = node
		}
	}
	s.call("MoveLeader", `{"targetID": 999}`)
	s.call("MoveLeader", `{"targetID": %q}`, first)
	s.node = 0
	// Large enough for a snapshot of several chunks.
	s.call("Put", `{"key": "huge", "value": %q}`, strings.Repeat("data", 100_000))
	// etcd sets this field some seconds after its start.
	s.eventually("Status", `{}`, func(it object) bool { return it["storageVersion"] != nil })
	for _, name := range []string{"Defragment", "Hash", "HashKV", "Snapshot", "Alarm"} {
		s.call(name, `{}`)
	}
	s.call("HashKV", `{"revision": 999}`)
	for _, action := range []string{"ACTIVATE", "GET", "DEACTIVATE", "DEACTIVATE"} {
		s.call("Alarm", `{"action": %q, "memberID": %q, "alarm": "NOSPACE"}`, action, first)
		s.call("Status", `{}`)
	}
	s.call("Downgrade", `{"action": "CANCEL"}`)
	s.call("Downgrade", `{"version": "none"}`)
}

func (s *session) keys() {
	for _, key := range []string{"keyA", "keyA", "keyB", "keyC"} {
		s.call("Put", `{"key": %q, "value": "data", "prev_kv": true}`, key)
	}
	for _, name := range []string{"Range", "RangeStream"} {
		s.call(name, `{"key": "none"}`)
		for _, option := range []string{`"limit": 1`, `"keys_only": true`, `"count_only": true`, `"serializable": true`, `"revision": 3`, `"revision": 999`} {
			s.call(name, `{"key": "keyA", "range_end": "keyZ", %s}`, option)
		}
	}
	s.call("Txn", `{}`)
	for _, operation := range []string{
		`{"request_range": {"key": "keyA"}}`,
		`{"request_put": {"key": "keyA", "prev_kv": true}}`,
		`{"request_delete_range": {"key": "keyB", "prev_kv": true}}`,
		`{"request_txn": {}}`,
	} {
		s.call("Txn", `{"success": [%s]}`, operation)
		s.call("Txn", `{"compare": [{"key": "none", "version": 1}], "failure": [{"request_txn": {"success": [%s]}}]}`, operation)
	}
	for range 2 {
		s.call("Txn", `{"compare": [{"key": "swap", "target": "MOD", "mod_revision": 0}],
			"success": [{"request_put": {"key": "swap"}}], "failure": [{"request_range": {"key": "swap"}}]}`)
		s.call("DeleteRange", `{"key": "keyC", "prev_kv": true}`)
		s.call("Compact", `{"revision": 3, "physical": true}`)
	}
	s.call("HashKV", `{}`)
}

func (s *session) watches() {
	const create = `{"create_request": {"key": "keyA", "watch_id": 7}}`
	s.stream("Watch", 2, create, create)
	s.stream("Watch", 2, create, `{"cancel_request": {"watch_id": 7}}`)
	s.stream("Watch", 2, `{"create_request": {"key": "keyC", "start_revision": 4, "prev_kv": true}}`)
	s.stream("Watch", 2, `{"create_request": {"key": "keyC", "start_revision": 4, "filters": ["NOPUT"]}}`)
	s.stream("Watch", 2, `{"create_request": {"key": "keyC", "start_revision": 1}}`)
	s.stream("Watch", 1, `{"create_request": {"key": "keyC", "start_revision": -1}}`)
	s.stream("Watch", 1, `{"create_request": {"key": "keyC", "range_end": "keyA"}}`)
}

func (s *session) leases() {
	s.call("LeaseGrant", `{"ID": 7, "TTL": 3600}`)
	s.call("Put", `{"key": "keyL", "lease": 7}`)
	// The second round finds no lease.
	for range 2 {
		s.call("LeaseLeases", `{}`)
		s.call("LeaseKeepAlive", `{"ID": 7}`)
		s.call("LeaseTimeToLive", `{"ID": 7}`)
		s.call("LeaseTimeToLive", `{"ID": 7, "keys": true}`)
		s.call("LeaseRevoke", `{"ID": 7}`)
	}
}

func (s *session) locks() {
	lease := s.call("LeaseGrant", `{"TTL": 3600}`)["ID"]
	held := s.call("Lock", `{"name": "lock", "lease": %q}`, lease)
	won := s.call("Campaign", `{"name": "vote", "lease": %q, "value": "data"}`, lease)["leader"].(object)
	leader := fmt.Sprintf(`{"name": "vote", "key": %q, "rev": %q, "lease": %q}`, won["key"], won["rev"], lease)
	s.stream("Observe", 1, `{"name": "vote"}`)
	// The second round finds no holder.
	for range 2 {
		s.call("Unlock", `{"key": %q}`, held["key"])
		s.call("Leader", `{"name": "vote"}`)
		s.call("Proclaim", `{"leader": %s, "value": "news"}`, leader)
		s.call("Resign", `{"leader": %s}`, leader)
	}
}

func (s *session) logIn(user string) {
	s.token = s.call("Authenticate", `{"name": %q, "password": "secret"}`, user)["token"].(string)
	s.user = "as " + user
}

func (s *session) users() {
	list := func() {
		for _, name := range []string{"AuthStatus", "UserList", "RoleList"} {
			s.call(name, `{}`)
		}
	}
	list()
	for _, name := range []string{"root", "app"} {
		s.call("UserAdd", `{"name": %q, "password": "secret"}`, name)
		s.call("RoleAdd", `{"name": %q}`, name)
		s.call("UserGrantRole", `{"user": %q, "role": %[1]q}`, name)
		s.call("UserGet", `{"name": %q}`, name)
		s.call("RoleGet", `{"role": %q}`, name)
	}
	s.call("RoleGrantPermission", `{"name": "app", "perm": {"permType": "WRITE", "key": "appA", "range_end": "appZ"}}`)
	s.call("RoleGet", `{"role": "app"}`)
	s.call("LeaseGrant", `{"ID": 8, "TTL": 3600}`)
	s.call("Put", `{"key": "keyL", "lease": 8}`)
	s.call("AuthEnable", `{}`)
	s.user = "without a token"
	s.unauthorized()
	s.logIn("app")
	s.unauthorized()
	ended := s.token
	s.logIn("root")
	s.call("UserChangePassword", `{"name": "app", "password": "other"}`)
	s.user, s.token = "with an invalid token", ended
	s.unauthorized()
	s.logIn("root")
	list()
	s.call("RoleRevokePermission", `{"role": "app", "key": "appA", "range_end": "appZ"}`)
	s.call("UserRevokeRole", `{"name": "app", "role": "app"}`)
	s.call("RoleDelete", `{"role": "app"}`)
	s.call("UserDelete", `{"name": "app"}`)
	s.call("AuthDisable", `{}`)
	s.user, s.token = "", ""
}

// unauthorized calls methods without the permissions for them. The form of the error decides whether a client logs in again.
func (s *session) unauthorized() {
	const create = `{"create_request": {"key": "keyA"}}`
	s.stream("Watch", 2, create, create)
	for _, name := range []string{"Range", "RangeStream", "Put", "DeleteRange"} {
		s.call(name, `{"key": "keyA"}`)
	}
	for _, name := range []string{"LeaseKeepAlive", "LeaseTimeToLive", "LeaseRevoke"} {
		s.call(name, `{"ID": 8}`)
	}
	s.call("LeaseGrant", `{"TTL": 3600}`)
	s.call("Compact", `{"revision": 4}`)
	for _, name := range []string{"LeaseLeases", "MemberList", "Status", "Alarm", "Defragment", "HashKV", "Snapshot", "AuthStatus", "UserList"} {
		s.call(name, `{}`)
	}
}

// members replaces the last node, since only a running learner can be promoted.
func (s *session) members() {
	const last = cluster.Size - 1
	// A node checks permissions against its own state, in which authentication may still be enabled.
	s.nodes.WaitReady(last)
	id, _ := s.status(last)
	var url any
	for _, member := range s.call("MemberList", `{"linearizable": true}`)["members"].([]any) {
		if member := member.(object); member["ID"] == id {
			url = member["peerURLs"].([]any)[0]
		}
	}
	s.call("MemberUpdate", `{"ID": %q, "peerURLs": [%q]}`, id, url)
	s.call("MemberRemove", `{"ID": %q}`, id)
	s.nodes.Kill(last)
	must.Do(os.RemoveAll(s.nodes.DataDir(last)))
	id = s.call("MemberAdd", `{"peerURLs": [%q], "isLearner": true}`, url)["member"].(object)["ID"]
	s.call("MemberList", `{}`)
	// etcd's new member exits if the one that it asks has not applied the addition.
	s.nodes.WaitReady(1)
	s.nodes.Start(last, "--initial-cluster-state=existing")
	s.eventually("MemberPromote", fmt.Sprintf(`{"ID": %q}`, id), func(object) bool { return true })
}
