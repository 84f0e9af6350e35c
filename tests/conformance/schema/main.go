// Command schema prints the field names of Kubernetes' objects, in the format of crates/kv-formats/src/kubernetes/schema.rs.
//
// It reads the protobuf definitions of the release that the module in the given directory requires.
package main

import (
	"fmt"
	"log"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"conformance/internal/must"
)

var (
	packageLine = regexp.MustCompile(`(?m)^package (\S+);`)
	groupLine   = regexp.MustCompile(`GroupName = "(.*)"`)
	message     = regexp.MustCompile(`(?ms)^message (\w+) \{$(.*?)^\}`)
	field       = regexp.MustCompile(`(?m)^  (?:optional (\S+)|repeated (\S+)|map<string, (\S+)>) (\w+) = (\d+);`)
	scalars     = map[string]string{"string": "string", "bytes": "bytes", "bool": "bool", "int32": "int", "int64": "int"}
)

// A file is a protobuf package. Its prefix is its apiVersion, or "meta" for the types that all objects share.
type file struct{ prefix, text string }

func moduleDir(module string) string {
	download, list := exec.Command("go", "mod", "download", module), exec.Command("go", "list", "-m", "-f", "{{.Dir}}", module)
	download.Dir, list.Dir = os.Args[1], os.Args[1]
	must.Do(download.Run())
	return strings.TrimSpace(string(must.Get(list.Output())))
}

func readFiles() map[string]file {
	files := map[string]file{}
	add := func(dir, prefix string) {
		text := string(must.Get(os.ReadFile(dir + "/generated.proto")))
		files[packageLine.FindStringSubmatch(text)[1]] = file{prefix, text}
	}
	for _, path := range must.Get(filepath.Glob(moduleDir("k8s.io/api") + "/*/*/generated.proto")) {
		dir := filepath.Dir(path)
		group := groupLine.FindSubmatch(must.Get(os.ReadFile(dir + "/register.go")))[1]
		add(dir, strings.TrimPrefix(string(group)+"/"+filepath.Base(dir), "/"))
	}
	shared := moduleDir("k8s.io/apimachinery")
	for _, dir := range []string{"apis/meta/v1", "runtime", "api/resource", "util/intstr"} {
		add(shared+"/pkg/"+dir, "meta")
	}
	return files
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: schema MODULE-DIRECTORY")
	}
	files := readFiles()
	fields, uses, pending := map[string][]string{}, map[string][]string{}, []string{}
	for _, in := range files {
		for _, found := range message.FindAllStringSubmatch(in.text, -1) {
			id := in.prefix + "." + found[1]
			for _, it := range field.FindAllStringSubmatch(found[2], -1) {
				name, mark := it[1]+it[2]+it[3], ""
				if it[2] != "" {
					mark = "*"
				} else if it[3] != "" {
					mark = "%"
				}
				if scalar, ok := scalars[name]; ok {
					name = scalar
				} else if dot := strings.LastIndex(name, "."); dot > 0 {
					name = files[name[1:dot]].prefix + name[dot:]
				} else {
					name = in.prefix + "." + name
				}
				if name == "meta.ObjectMeta" {
					pending = append(pending, id)
				}
				fields[id], uses[id] = append(fields[id], it[5]+"="+it[4]+":"+mark+name), append(uses[id], name)
			}
		}
	}
	// Only objects with metadata are stored, and the types that they contain.
	stored := map[string]bool{}
	for len(pending) > 0 {
		id := pending[0]
		if pending = pending[1:]; !stored[id] && fields[id] != nil {
			stored[id], pending = true, append(pending, uses[id]...)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(stored)) {
		fmt.Println(id, strings.Join(fields[id], " "))
	}
}
