// Command routes checks that a server has every method in etcd's protobuf descriptors, over gRPC and at each of its
// JSON paths, and that each route decodes every field of its request. It also checks the key exchange that etcd prefers.
//
//	routes PROGRAM
//
// Unknown fields are ignored, so a field is known exactly if an invalid value for it is rejected.
// Each line of the output starts with "pass" or "FAIL".
package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/emptypb"

	"conformance/internal/api"
	"conformance/internal/cluster"
	"conformance/internal/must"
)

const timeout = 20 * time.Second

// checkGRPC sends a truncated message, which a server that has the method fails to decode.
func checkGRPC(connection *grpc.ClientConn, path string) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	truncated := &emptypb.Empty{}
	truncated.ProtoReflect().SetUnknown([]byte{0xfa, 0x07, 0x05})
	stream, err := connection.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, path)
	if err != nil {
		return err
	}
	// RecvMsg reports the reason if these fail.
	_ = stream.SendMsg(truncated)
	_ = stream.CloseSend()
	err = stream.RecvMsg(&emptypb.Empty{})
	if code := status.Code(err); code != codes.Internal && code != codes.InvalidArgument {
		return fmt.Errorf("expected a decoding error, got %v", err)
	}
	return nil
}

// post returns the status and, for an error, the body. The status is 0 if there is no response.
func post(url, body string) (code int, reply string) {
	response, err := (&http.Client{Timeout: timeout}).Post(url, "application/json", strings.NewReader(body))
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusOK {
		return response.StatusCode, ""
	}
	return response.StatusCode, string(must.Get(io.ReadAll(response.Body)))
}

func checkJSON(url string, method protoreflect.MethodDescriptor) error {
	body, expected := "}", http.StatusBadRequest
	if method.IsStreamingClient() {
		// etcd does not respond to an invalid request on a stream. This one is valid for watches and for renewals.
		body, expected = `{"create_request": {}}`, http.StatusOK
	}
	if code, reply := post(url, body); code != expected {
		return fmt.Errorf("status %d: %q", code, reply)
	}
	if method.IsStreamingClient() {
		return nil
	}
	for _, field := range api.List(method.Input().Fields()) {
		for _, name := range []string{string(field.Name()), field.JSONName()} {
			// A request that ignores the field may be rejected too, but with one of etcd's own errors.
			body := fmt.Sprintf(`{%q: 0.5}`, name)
			if code, reply := post(url, body); code != http.StatusBadRequest || strings.Contains(reply, "etcdserver:") {
				return fmt.Errorf("the field %s is ignored: status %d: %q", name, code, reply)
			}
		}
	}
	return nil
}

// checkKeyExchange connects as a client that accepts only post-quantum key exchange.
func checkKeyExchange(program string) error {
	nodes := cluster.New(program, 25310, cluster.Options{TLS: true, AsEtcd: true})
	defer nodes.Close()
	config := nodes.Config(cluster.Nameless).TLS
	config.CurvePreferences = []tls.CurveID{tls.X25519MLKEM768}
	client := http.Client{Timeout: timeout, Transport: &http.Transport{TLSClientConfig: config}}
	response, err := client.Post(nodes.URL(0)+"/v3/kv/range", "application/json", strings.NewReader(`{"key": "YQ=="}`))
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("status %d", response.StatusCode)
	}
	return nil
}

func report(route string, err error) {
	if err != nil {
		fmt.Printf("FAIL %s: %v\n", route, err)
	} else {
		fmt.Println("pass", route)
	}
}

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: routes PROGRAM")
		os.Exit(2)
	}
	report("X25519MLKEM768", checkKeyExchange(os.Args[1]))
	nodes := cluster.New(os.Args[1], 25300, cluster.Options{})
	defer nodes.Close()
	connection := nodes.Client(0).ActiveConnection()
	for _, method := range api.Methods() {
		name := fmt.Sprintf("/%s/%s", method.Parent().FullName(), method.Name())
		report(name, checkGRPC(connection, name))
		for _, path := range api.JSONPaths(method) {
			report(path, checkJSON("http://"+nodes.Endpoint(0)+path, method))
		}
	}
}
