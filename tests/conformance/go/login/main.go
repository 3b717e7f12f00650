// Logs in with etcd's Go client: see ../../logins.ts.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	files := transport.TLSInfo{TrustedCAFile: "ca.crt", CertFile: "tls.crt", KeyFile: "tls.key"}
	client := must(clientv3.New(clientv3.Config{
		Endpoints: []string{"https://localhost:" + os.Args[1]},
		TLS:       must(files.ClientConfig()),
		Username:  os.Args[2],
		Password:  os.Args[3],
	}))
	revision := must(client.Put(ctx, "alice/go", "hello")).Header.Revision
	fmt.Printf("%s\n", must(client.Get(ctx, "alice/go")).Kvs[0].Value)
	fmt.Printf("%s\n", (<-client.Watch(ctx, "alice/go", clientv3.WithRev(revision))).Events[0].Kv.Value)
	_, err := client.Get(ctx, "other")
	fmt.Println(err)
}
