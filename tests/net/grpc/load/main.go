// load calls a gRPC method again and again, with small messages, and prints how many calls were answered.
//
//	load ADDRESS METHOD CALLERS CONNECTIONS SECONDS
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// raw sends and receives messages as bytes.
type raw struct{}

func (raw) Name() string                       { return "proto" }
func (raw) Marshal(v any) ([]byte, error)      { return *v.(*[]byte), nil }
func (raw) Unmarshal(data []byte, v any) error { *v.(*[]byte) = append([]byte(nil), data...); return nil }

func main() {
	address, method := os.Args[1], os.Args[2]
	callers, _ := strconv.Atoi(os.Args[3])
	connections := make([]*grpc.ClientConn, must(strconv.Atoi(os.Args[4])))
	for i := range connections {
		connections[i] = must(grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithDefaultCallOptions(grpc.ForceCodec(raw{}))))
	}
	end := time.Now().Add(time.Duration(must(strconv.Atoi(os.Args[5]))) * time.Second)
	var calls atomic.Int64
	var wait sync.WaitGroup
	for i := range callers {
		wait.Go(func() {
			request, response := make([]byte, 100), []byte{}
			for time.Now().Before(end) {
				// A deadline is part of most calls, and differs in each.
				ctx, cancel := context.WithDeadline(context.Background(), end.Add(10*time.Second))
				must(0, connections[i%len(connections)].Invoke(ctx, method, &request, &response))
				cancel()
				calls.Add(1)
			}
		})
	}
	wait.Wait()
	fmt.Println(calls.Load())
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
