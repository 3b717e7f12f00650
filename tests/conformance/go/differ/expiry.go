package main

import (
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

const shortTTL = 3 * time.Second

// expiry lets a short lease end by itself, while an older one with the same TTL is renewed. Nothing else is written meanwhile, so the
// deletion has the same revision at etcd and at RaftKV.
func (t *test) expiry() {
	c := t.caller()
	renewed, ending := t.Int64()|1, t.Int64()|1
	keys := t.family().prefix
	first, began := t.revision+1, time.Now()
	var puts []*pb.RequestOp
	for i, id := range []int64{renewed, ending} {
		t.both(c, &pb.LeaseGrantRequest{ID: id, TTL: int64(shortTTL.Seconds())})
		for n := range pick(t.generator, 1, 2, 5) {
			put := &pb.PutRequest{Key: fmt.Appendf(nil, "%sshort/%d/%d", keys, 9-n, i), Value: []byte{byte(n)}, Lease: id}
			puts = append(puts, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
	}
	var running sync.WaitGroup

	for _, side := range []caller{c, c.at(t.etcd)} {
		running.Go(func() {
			if _, err := side.call(&pb.TxnRequest{Success: puts}); err != nil {
				inTime(began, "%s refuses keys for new leases: %v", side, err)
			}
			side.outlast(renewed, puts[len(puts)-1].GetRequestPut().Key, began)
		})
	}
	if t.percent(40) {
		time.Sleep(time.Duration(t.Int64N(int64(shortTTL))))
		t.killOther(c.member)
	}
	running.Wait()
	for _, request := range []proto.Message{&pb.LeaseTimeToLiveRequest{ID: ending, Keys: true}, &pb.LeaseKeepAliveRequest{ID: ending},
		&pb.LeaseRevokeRequest{ID: ending}, &pb.LeaseLeasesRequest{}} {
		t.both(c, request)
	}
	t.replay(c, &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, PrevKv: true, StartRevision: first})
	count("leases that ended by themselves", 1)
}

// outlast renews a lease until the key of another lease is gone, and for a second more. Then it revokes the renewed lease.
func (c caller) outlast(renewed int64, key []byte, began time.Time) {
	var gone time.Time
	for last := began; gone.IsZero() || time.Since(gone) < time.Second; time.Sleep(100 * time.Millisecond) {
		sent := time.Now()
		response, err := c.call(&pb.LeaseKeepAliveRequest{ID: renewed})
		if err != nil {
			fail("%s refuses a renewal: %v", c, err)
		} else if ttl := response.(*pb.LeaseKeepAliveResponse).TTL; ttl != int64(shortTTL.Seconds()) {
			inTime(last, "%s answers a renewal in time with the TTL %d", c, ttl)
		}
		last = sent
		if response, err = c.call(&pb.RangeRequest{Key: key}); err != nil {
			fail("%s refuses a read: %v", c, err)
		}
		if exists := response.(*pb.RangeResponse).Count > 0; exists && time.Since(began) > patience {
			fail("%s keeps a lease that is not renewed", c)
		} else if !exists && gone.IsZero() {
			if gone = time.Now(); gone.Sub(began) < shortTTL {
				fail("%s ends a lease after %v", c, gone.Sub(began))
			}
		}
	}
	if _, err := c.call(&pb.LeaseRevokeRequest{ID: renewed}); err != nil {
		fail("%s has lost a renewed lease: %v", c, err)
	}
}

// inTime reports the loss of a lease as a difference, unless the machine has stalled for so long that it was right.
func inTime(renewed time.Time, format string, args ...any) {
	if late := time.Since(renewed); late >= shortTTL {
		end(2, "the machine is too busy: a lease of %v was not renewed for %v", shortTTL, late)
	}
	fail(format, args...)
}
