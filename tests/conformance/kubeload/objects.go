package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"conformance/internal/must"
)

const podPrefix, leasePrefix = "/registry/pods/", "/registry/leases/"

const namespaces = 100

// The product of these is 1 modulo 2³².
const scatter, unscatter = 2654435761, 244002641

// text returns a compressible value: repeated field names between unique ids.
func text(size int) string {
	fields := []string{"containerStatuses", "terminationMessagePolicy", "lastTransitionTime", "ownerReferences", "volumeMounts"}
	var b strings.Builder
	for b.Len() < size {
		fmt.Fprintf(&b, `"f:%s":{".":{},"f:%s":{},"uid":"%016x"},`, fields[rand.N(5)], fields[rand.N(5)], rand.Uint64())
	}
	return b.String()[:size]
}

// noise returns an incompressible value, as encryption at rest produces.
func noise(size int) string {
	value := make([]byte, size)
	for i := range value {
		value[i] = byte(rand.Uint32())
	}
	return string(value)
}

// A resource is a set of objects under one prefix, with the revision of each.
type resource struct {
	prefix    string
	values    []string
	revisions []int64
}

func newResource(prefix string, count, size int, generate func(size int) string) *resource {
	r := &resource{prefix: prefix, revisions: make([]int64, count)}
	for range min(20000, 1+256<<20/size) {
		r.values = append(r.values, generate(size))
	}
	return r
}

func newPods(generate func(size int) string) *resource {
	return newResource(podPrefix, *podCount, *podSize, generate)
}

func (r *resource) key(i int) string {
	return fmt.Sprintf("%sns-%03d/app-%08x", r.prefix, i%namespaces, uint32(i)*scatter)
}

// index is the inverse of key.
func (r *resource) index(key []byte) int {
	return int(uint32(must.Get(strconv.ParseUint(string(key[len(key)-8:]), 16, 32))) * unscatter)
}

// scattered returns all objects in an order that is unrelated to their keys.
func (r *resource) scattered() []uint32 {
	objects := make([]uint32, len(r.revisions))
	for i := range objects {
		objects[i] = uint32(i)
	}
	return objects
}

// sorted returns all objects in the order of their keys.
func (r *resource) sorted() []uint32 {
	objects := make([]uint32, 0, len(r.revisions))
	for namespace := range namespaces {
		var names []uint32
		for i := namespace; i < len(r.revisions); i += namespaces {
			names = append(names, uint32(i)*scatter)
		}
		slices.Sort(names)
		for _, name := range names {
			objects = append(objects, name*unscatter)
		}
	}
	return objects
}

func (r *resource) value() string { return r.values[rand.N(len(r.values))] }

// owned returns a random object that, of all workers, only this one writes.
func (r *resource) owned(worker, workers int) int {
	return rand.N(len(r.revisions)/workers)*workers + worker
}
