package main

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"
)

const (
	megabyte        = 1_000_000
	largeKey        = "large"
	listPrefix      = "list/"
	temporaryPrefix = "temporary/"
	bystanderKey    = writtenPrefix + "bystander"
	// writtenKeys is how many keys the writers share. Their index fits into the smallest member.
	writtenKeys = 10_000
)

var randomBytes = func() []byte {
	bytes := make([]byte, megabyte)
	_, _ = rand.NewChaCha8([32]byte{}).Read(bytes) // It never fails.
	return bytes
}()

var randomText = string(randomBytes)

// Each load asks for several times the memory of the smallest member.
var loads = map[string]func(*clients){
	"large-reads":  reads(200, 1, &pb.RangeRequest{Key: []byte(largeKey)}),
	"queued-reads": reads(20, 100, &pb.RangeRequest{Key: []byte(largeKey)}),
	"small-reads":  reads(200, 100, &pb.RangeRequest{Key: []byte(bystanderKey)}),
	"lists":        reads(30, 1, everythingIn(listPrefix)),
	"sorted-lists": reads(30, 1, sortedByValue(everythingIn(listPrefix))),
	"connections":  reads(3000, 1, &pb.RangeRequest{Key: []byte(bystanderKey)}),

	"large-writes":      writes(300, 1, 20, &pb.PutRequest{Value: randomBytes}),
	"medium-writes":     writes(100, 20, 100, &pb.PutRequest{Value: randomBytes[:60_000]}),
	"small-writes":      writes(200, 100, writtenKeys, &pb.PutRequest{Value: randomBytes[:256]}),
	"rewrites":          writes(4, 16, writtenKeys, &pb.PutRequest{Value: randomBytes[:1000]}),
	"swaps":             writes(50, 20, 20, &pb.PutRequest{Value: randomBytes[:300_000], PrevKv: true}),
	"compressed-writes": writes(100, 2, 20, &pb.PutRequest{Value: make([]byte, megabyte)}, grpc.UseCompressor(gzip.Name)),
	"transactions":      transactions,
	"touches":           touches,
	"new-keys":          newKeys,

	"watches":        withWriter(watches(200, 1, 1, true)),
	"many-watches":   withWriter(watches(10, 10, 500, true)),
	"many-streams":   watches(20, 500, 1, true),
	"unread-watches": withWriter(watches(100, 2, 1, false)),
	"frozen-watches": withWriter(frozen(watches(100, 1, 1, true))),
	"leases":         leases,
	"locks":          locks,
	"backups":        backups,
	"range-streams":  rangeStreams,

	"json-reads":   posts(200, "/v3/kv/range", `{"key":%q}`, largeKey),
	"json-lists":   posts(30, "/v3/kv/range", `{"key":%q,"range_end":%q}`, listPrefix, etcd.GetPrefixRangeEnd(listPrefix)),
	"json-writes":  posts(600, "/v3/kv/put", `{"key":%q,"value":%q}`, largeKey, randomText),
	"json-swaps":   posts(200, "/v3/kv/put", `{"key":%q,"ignore_value":true,"prev_kv":true}`, largeKey),
	"json-small":   posts(1000, "/v3/kv/put", `{"key":%q,"value":%q}`, temporaryPrefix+"json", "x"),
	"json-watches": withWriter(posts(200, "/v3/watch", `{"create_request":{"key":%q}}`, largeKey)),

	"frozen-json-watches": withWriter(frozen(posts(100, "/v3/watch", `{"create_request":{"key":%q}}`, largeKey))),
}

// storeReadableData writes a value of 1 MB, and a list of 10 MB.
func storeReadableData(s *site) {
	must(insist(s.Members[0], func(ctx context.Context, client *etcd.Client) (any, error) {
		return client.Put(ctx, largeKey, randomText)
	}))
	for batch := range 50 {
		var puts []etcd.Op
		for at := range 100 {
			puts = append(puts, etcd.OpPut(fmt.Sprint(listPrefix, batch, "/", at), randomText[100*batch+at:][:2000]))
		}
		must(insist(s.Members[0], func(ctx context.Context, client *etcd.Client) (any, error) {
			return client.Txn(ctx).Then(puts...).Commit()
		}))
	}
}

func everythingIn(prefix string) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte(prefix), RangeEnd: []byte(etcd.GetPrefixRangeEnd(prefix))}
}

func sortedByValue(request *pb.RangeRequest) *pb.RangeRequest {
	request.SortTarget, request.SortOrder = pb.RangeRequest_VALUE, pb.RangeRequest_DESCEND
	return request
}

func reads(connections, callersEach int, request *pb.RangeRequest) func(*clients) {
	return func(c *clients) {
		c.overGrpc(connections, callersEach, func(connection *grpc.ClientConn, _ int) error {
			_, err := pb.NewKVClient(connection).Range(c.running, request)
			return err
		})
	}
}

func writes(connections, callersEach, keys int, model *pb.PutRequest, options ...grpc.CallOption) func(*clients) {
	return func(c *clients) {
		c.overGrpc(connections, callersEach, func(connection *grpc.ClientConn, _ int) error {
			key := fmt.Sprint(writtenPrefix, rand.IntN(keys))
			request := &pb.PutRequest{Key: []byte(key), Value: model.Value, PrevKv: model.PrevKv}
			response, err := pb.NewKVClient(connection).Put(c.running, request, options...)
			if err == nil {
				c.ledger.record(key, response.Header.Revision)
			}
			return err
		})
	}
}

// touches are small puts that return the previous value of 1 MB.
func touches(c *clients) {
	request := &pb.PutRequest{Key: []byte(largeKey), IgnoreValue: true, PrevKv: true}
	c.overGrpc(100, 20, func(connection *grpc.ClientConn, _ int) error {
		_, err := pb.NewKVClient(connection).Put(c.running, request)
		return err
	})
}

// transactions are small requests that take long to apply, and have large answers.
func transactions(c *clients) {
	request := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: everythingIn(listPrefix + "1")}}}}
	for at := range 100 {
		put := &pb.PutRequest{Key: fmt.Append(nil, temporaryPrefix, at), Value: randomBytes[:100], PrevKv: true}
		request.Success = append(request.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
	}
	c.overGrpc(50, 10, func(connection *grpc.ClientConn, _ int) error {
		_, err := pb.NewKVClient(connection).Txn(c.running, request)
		return err
	})
}

// newKeys fills the index.
func newKeys(c *clients) {
	c.overGrpc(8, 16, func(connection *grpc.ClientConn, _ int) error {
		key := fmt.Append(nil, temporaryPrefix, rand.Uint64(), randomText[:1000])
		_, err := pb.NewKVClient(connection).Put(c.running, &pb.PutRequest{Key: key})
		return err
	})
}

// watches puts one watch of each stream on the large key, and the others on keys that do not change.
func watches(connections, streamsEach, watchesEach int, isRead bool) func(*clients) {
	return func(c *clients) {
		c.overGrpc(connections, streamsEach, func(connection *grpc.ClientConn, caller int) error {
			ctx, cancel := context.WithCancel(c.running)
			defer cancel()
			stream, err := pb.NewWatchClient(connection).Watch(ctx)
			for at := 0; at < watchesEach && err == nil; at++ {
				create := &pb.WatchCreateRequest{Key: fmt.Append(nil, "quiet/", caller, "/", at)}
				if at == 0 && caller < 200 {
					create = &pb.WatchCreateRequest{Key: []byte(largeKey), PrevKv: true}
				}
				_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}) // Recv has the error.
				var created *pb.WatchResponse
				if created, err = stream.Recv(); created.GetCanceled() {
					c.outcomes.record(errors.New(created.CancelReason))
					break
				}
			}
			if err != nil {
				return err
			}
			c.outcomes.record(nil)
			if isRead {
				return readAll(stream.Recv)
			}
			<-ctx.Done()
			return nil
		})
	}
}

// withWriter changes the large key while a load runs.
func withWriter(load func(*clients)) func(*clients) {
	return func(c *clients) {
		var both sync.WaitGroup
		both.Go(func() { load(c) })
		c.overGrpc(1, 1, func(connection *grpc.ClientConn, _ int) error {
			c.sleep(*roundTime / 40)
			_, err := pb.NewKVClient(connection).Put(c.running, &pb.PutRequest{Key: []byte(largeKey), Value: randomBytes})
			return err
		})
		both.Wait()
	}
}

func leases(c *clients) {
	c.overGrpc(20, 20, func(connection *grpc.ClientConn, _ int) error {
		_, err := pb.NewLeaseClient(connection).LeaseGrant(c.running, &pb.LeaseGrantRequest{TTL: 10})
		return err
	})
}

// locks lets thousands wait for a few locks.
func locks(c *clients) {
	c.overGrpc(50, 100, func(connection *grpc.ClientConn, caller int) error {
		lease, err := pb.NewLeaseClient(connection).LeaseGrant(c.running, &pb.LeaseGrantRequest{TTL: 10})
		if err != nil {
			return err
		}
		name := fmt.Append(nil, temporaryPrefix, "lock/", c.slot, "/", caller%100)
		_, err = v3lockpb.NewLockClient(connection).Lock(c.running, &v3lockpb.LockRequest{Name: name, Lease: lease.ID})
		return err
	})
}

func backups(c *clients) {
	c.overGrpc(20, 1, func(connection *grpc.ClientConn, _ int) error {
		stream, err := pb.NewMaintenanceClient(connection).Snapshot(c.running, &pb.SnapshotRequest{})
		if err != nil {
			return err
		}
		return readAll(stream.Recv)
	})
}

func rangeStreams(c *clients) {
	c.overGrpc(50, 4, func(connection *grpc.ClientConn, _ int) error {
		stream, err := pb.NewKVClient(connection).RangeStream(c.running, everythingIn(listPrefix))
		if err != nil {
			return err
		}
		return readAll(stream.Recv)
	})
}

// posts fills the body with the texts in base64.
func posts(callers int, path, body string, texts ...string) func(*clients) {
	var encoded []any
	for _, text := range texts {
		encoded = append(encoded, base64.StdEncoding.EncodeToString([]byte(text)))
	}
	return func(c *clients) { c.overJSON(callers, path, fmt.Sprintf(body, encoded...)) }
}
