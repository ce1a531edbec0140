// Calls a server with grpc-go as a test tells it: a command a line on stdin, a response a line on stdout. test_clients.py
// describes the commands. The arguments are the server's address and, for TLS, the file of its authority.
package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

type raw struct{}

func (raw) Marshal(v interface{}) ([]byte, error) { return *v.(*[]byte), nil }
func (raw) Unmarshal(data []byte, v interface{}) error {
	*v.(*[]byte) = append([]byte(nil), data...)
	return nil
}
func (raw) Name() string { return "proto" }

var connection *grpc.ClientConn

func call(method string, timeout time.Duration, size int, header string, options ...grpc.CallOption) string {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if header != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "x-large", header)
	}
	in, out := bytes.Repeat([]byte("x"), size), []byte{}
	if err := connection.Invoke(ctx, "/Test/"+method, &in, &out, options...); err != nil {
		return strings.ToUpper(status.Code(err).String())
	}
	if !bytes.Equal(in, out) {
		return "WRONG"
	}
	return "OK"
}

func stream(count int) string {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	echo, err := connection.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, "/Test/Echo")
	if err != nil {
		return err.Error()
	}
	for i := 0; i < count; i++ {
		in, out := []byte(fmt.Sprint(i)), []byte{}
		if err := echo.SendMsg(&in); err != nil {
			return err.Error()
		}
		if err := echo.RecvMsg(&out); err != nil || !bytes.Equal(in, out) {
			return "WRONG"
		}
	}
	echo.CloseSend()
	return "OK"
}

func many(count int) string {
	var group sync.WaitGroup
	responses := make([]string, count)
	for i := range responses {
		group.Add(1)
		go func(i int) {
			defer group.Done()
			responses[i] = call("Single", 60*time.Second, i%50, "")
		}(i)
	}
	group.Wait()
	for _, response := range responses {
		if response != "OK" {
			return response
		}
	}
	return "OK"
}

func main() {
	var err error
	security := grpc.WithInsecure()
	if len(os.Args) > 2 {
		authority, err := credentials.NewClientTLSFromFile(os.Args[2], "")
		if err != nil {
			panic(err)
		}
		security = grpc.WithTransportCredentials(authority)
	}
	connection, err = grpc.Dial(os.Args[1], security, grpc.WithDefaultCallOptions(grpc.ForceCodec(raw{})))
	if err != nil {
		panic(err)
	}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		var command string
		var number int
		fmt.Sscan(lines.Text(), &command, &number)
		switch command {
		case "call":
			fmt.Println(call("Single", 20*time.Second, number, ""))
		case "many":
			fmt.Println(many(number))
		case "header":
			fmt.Println(call("Single", 20*time.Second, 1, strings.Repeat("y", number)))
		case "compressed":
			fmt.Println(call("Single", 20*time.Second, number, "", grpc.UseCompressor(gzip.Name)))
		case "stream":
			fmt.Println(stream(number))
		case "deadline":
			fmt.Println(call("Noted", time.Duration(number)*time.Millisecond, 1, ""))
		}
	}
}
