// Command samples prints encodings of etcd's messages, for crates/etcd-wire/tests/descriptors.rs.
//
// Each line is a JSON object that describes a message with a single field set. Numbers are extreme values of their
// type, so that a field of another width or sign does not round-trip. An enum has a sample for each of its values.
package main

import (
	"encoding/json"
	"fmt"
	"math"
	"os"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"conformance/internal/api"
	"conformance/internal/must"
)

type sample struct {
	Message  protoreflect.FullName `json:"message"`
	Field    protoreflect.Name     `json:"field"`
	Protobuf []byte                `json:"protobuf"`
	// JSON has the field names that etcd's gateway writes, and CamelCase those that it also accepts.
	JSON      json.RawMessage `json:"json"`
	CamelCase json.RawMessage `json:"camel_case"`
}

// values returns values for a field or its elements. Nested messages are filled down to the given depth.
func values(field protoreflect.FieldDescriptor, depth int) (all []protoreflect.Value) {
	add := func(value any) { all = append(all, protoreflect.ValueOf(value)) }
	switch field.Kind() {
	case protoreflect.BoolKind:
		add(true)
	case protoreflect.Int64Kind:
		add(int64(math.MinInt64))
	case protoreflect.Uint64Kind:
		add(uint64(math.MaxUint64))
	case protoreflect.Uint32Kind:
		add(uint32(math.MaxUint32))
	case protoreflect.StringKind:
		add("a ü")
	case protoreflect.BytesKind:
		add([]byte{0xfb, 0xff, 0, 1})
	case protoreflect.EnumKind:
		for _, value := range api.List(field.Enum().Values()) {
			add(value.Number())
		}
	case protoreflect.MessageKind:
		nested := dynamicpb.NewMessage(field.Message())
		add(nested)
		if depth > 0 {
			for _, inner := range api.List(field.Message().Fields()) {
				for _, value := range values(inner, depth-1) {
					add(with(inner, value))
				}
			}
		}
	default:
		panic(fmt.Sprintf("%s: no sample for the type %s", field.FullName(), field.Kind()))
	}
	return all
}

// with returns a message in which only field is set. A list gets the value twice.
func with(field protoreflect.FieldDescriptor, value protoreflect.Value) *dynamicpb.Message {
	message := dynamicpb.NewMessage(field.ContainingMessage())
	if field.IsList() {
		message.Mutable(field).List().Append(value)
		message.Mutable(field).List().Append(value)
	} else {
		message.Set(field, value)
	}
	return message
}

func emit(message *dynamicpb.Message, field protoreflect.Name) {
	must.Do(json.NewEncoder(os.Stdout).Encode(sample{
		Message:   message.Descriptor().FullName(),
		Field:     field,
		Protobuf:  must.Get(proto.MarshalOptions{}.MarshalAppend([]byte{}, message)),
		JSON:      must.Get(protojson.MarshalOptions{UseProtoNames: true}.Marshal(message)),
		CamelCase: must.Get(protojson.Marshal(message)),
	}))
}

func main() {
	for _, message := range api.Messages() {
		emit(dynamicpb.NewMessage(message), "")
		for _, field := range api.List(message.Fields()) {
			// One level of nesting shows that the field has the right message type.
			for _, value := range values(field, 1) {
				emit(with(field, value), field.Name())
			}
		}
	}
}
