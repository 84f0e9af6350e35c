package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"conformance/internal/api"
	"conformance/internal/must"
)

const timeout = 20 * time.Second

type call struct {
	endpoint, token string
	method          protoreflect.MethodDescriptor
	requests        []string
	// count is the number of responses to read, or 0 for all.
	count int
}

type failure struct {
	HTTP    int
	Code    codes.Code
	Message string
}

type transport func(call) ([]object, *failure)

func overGRPC(c call) (responses []object, _ *failure) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if c.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "token", c.token)
	}
	connection := must.Get(grpc.NewClient(c.endpoint, grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer connection.Close()
	path := fmt.Sprintf("/%s/%s", c.method.Parent().FullName(), c.method.Name())
	stream := must.Get(connection.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, path))
	for _, text := range c.requests {
		request := dynamicpb.NewMessage(c.method.Input())
		must.Do(protojson.Unmarshal([]byte(text), request))
		// RecvMsg reports the reason if this fails.
		_ = stream.SendMsg(request)
	}
	must.Do(stream.CloseSend())
	for c.count == 0 || len(responses) < c.count {
		response := dynamicpb.NewMessage(c.method.Output())
		if err := stream.RecvMsg(response); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return responses, &failure{Code: status.Code(err), Message: status.Convert(err).Message()}
		}
		responses = append(responses, parse(must.Get(protojson.MarshalOptions{UseProtoNames: true}.Marshal(response))))
	}
	return responses, nil
}

// overJSON uses gRPC for a method without a JSON path.
func overJSON(c call) (responses []object, _ *failure) {
	paths := api.JSONPaths(c.method)
	if len(paths) == 0 {
		return overGRPC(c)
	}
	request := must.Get(http.NewRequest(http.MethodPost, "http://"+c.endpoint+paths[0], strings.NewReader(strings.Join(c.requests, ""))))
	request.Close = true
	if c.token != "" {
		request.Header.Set("Authorization", c.token)
	}
	response := must.Get((&http.Client{Timeout: timeout}).Do(request))
	defer response.Body.Close()
	for lines := json.NewDecoder(response.Body); c.count == 0 || len(responses) < c.count; {
		var line object
		if err := lines.Decode(&line); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return responses, &failure{HTTP: response.StatusCode, Message: err.Error()}
		}
		if nested, ok := line["error"].(object); ok {
			line = nested
		}
		if code, ok := line["code"].(float64); ok {
			return responses, &failure{response.StatusCode, codes.Code(code), fmt.Sprint(line["message"])}
		}
		if c.method.IsStreamingServer() {
			line = line["result"].(object)
		}
		responses = append(responses, line)
	}
	return responses, nil
}
