package main

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// A writer changes the source of a standby. Its calls may fail, because only the state of the source is compared.
type writer struct {
	*generator
	source []*member
	// The highest revision to which a compaction was sent, with or without an answer.
	compactionBound int64
	compacting      sync.Mutex
}

func newWriter(source []*member) *writer {
	w := &writer{generator: newGenerator(*seed), source: source}
	// Few large values keep the comparisons of all keys cheap.
	w.families[4].keys, w.families[4].large = 15, 20
	version := insist[*pb.StatusResponse](source[0], &pb.StatusRequest{}).Version
	fmt.Println("etcd", version)
	if strings.HasPrefix(version, "3.4.") {
		// A bug of this etcd forgets these leases at a restart, so that its members differ from each other.
		w.leases = slices.DeleteFunc(w.leases, func(id int64) bool { return id < 0 || id == math.MaxInt64 })
	}
	return w
}

// during repeats `call` for as long as `action` takes.
func (w *writer) during(call, action func()) {
	var done atomic.Bool
	var running sync.WaitGroup
	running.Go(func() {
		for ; !done.Load(); time.Sleep(2 * time.Millisecond) {
			call()
		}
	})
	action()
	done.Store(true)
	running.Wait()
}

func (w *writer) anyCall() {
	switch roll := w.IntN(1000); {
	case roll < 2:
		w.compact(max(1, w.revision-pick[int64](w.generator, 0, 1, 20, 300, 300, 1000)))
	case roll < 4:
		w.send(&pb.AuthDisableRequest{})
	case roll < 7:
		w.send(&pb.AuthUserAddRequest{Name: "root", Password: rootPassword})
		w.send(&pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
		w.send(&pb.AuthEnableRequest{})
	case roll < 50:
		w.send(w.authCall())
	case roll < 70:
		w.shortLease()
	default:
		w.lastingCall()
	}
}

// lastingCall changes keys or leases in a way that time does not undo.
func (w *writer) lastingCall() {
	w.room = 1_400_000
	switch roll := w.IntN(100); {
	case roll < 10:
		w.send(w.leaseCall())
	case roll < 15:
		w.send(w.twice())
	case roll < 17:
		w.send(w.bulk())
	case roll < 27:
		w.send(w.delete())
	case roll < 60:
		w.send(withoutRanges(w.txn(0, false)))
	default:
		w.send(w.put())
	}
}

// withoutRanges removes what a standby never sees. Older versions of etcd crash on some invalid ranges.
func withoutRanges(t *pb.TxnRequest) *pb.TxnRequest {
	for _, branch := range []*[]*pb.RequestOp{&t.Success, &t.Failure} {
		*branch = slices.DeleteFunc(*branch, func(op *pb.RequestOp) bool { return op.GetRequestRange() != nil })
		for _, op := range *branch {
			if inner := op.GetRequestTxn(); inner != nil {
				withoutRanges(inner)
			}
		}
	}
	return t
}

// twice puts keys and deletes them in any order. etcd overlooks the conflict with a deletion of all keys from one on.
func (g *generator) twice() *pb.TxnRequest {
	last := family{prefix: []byte("\xff\xff\xff")}
	deletion := &pb.DeleteRangeRequest{Key: last.prefix, RangeEnd: []byte{0}}
	var ops []*pb.RequestOp
	for _, n := range g.Perm(4)[:2] {
		put := &pb.PutRequest{Key: last.key(n), Value: g.value(last), Lease: pick(g, 0, 0, g.leases[0])}
		ops = append(ops, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
	}
	op := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: deletion}}
	return &pb.TxnRequest{Success: slices.Insert(ops, g.IntN(3), op)}
}

// shortLease gives keys to a lease that expires, or that is revoked before the follower can ask for it.
func (w *writer) shortLease() {
	id := w.Int64()
	w.send(&pb.LeaseGrantRequest{ID: id, TTL: 2 + w.Int64N(4)})
	for range w.IntN(4) {
		w.send(&pb.PutRequest{Key: w.families[1].key(w.IntN(300)), Lease: id})
	}
	if w.percent(30) {
		w.send(&pb.LeaseRevokeRequest{ID: id})
	}
}

func (w *writer) revokeShortLeases() {
	eventually("short leases stay at etcd", func() bool {
		all := insist[*pb.LeaseLeasesResponse](w.source[0], &pb.LeaseLeasesRequest{}).Leases
		short := slices.DeleteFunc(all, func(lease *pb.LeaseStatus) bool { return slices.Contains(w.leases, lease.ID) })
		for _, lease := range short {
			w.send(&pb.LeaseRevokeRequest{ID: lease.ID})
		}
		return len(short) == 0
	})
}

// compact may be called beside other calls.
func (w *writer) compact(revision int64) {
	w.compacting.Lock()
	defer w.compacting.Unlock()
	w.compactionBound = max(w.compactionBound, revision)
	if _, err := w.source[0].attempt(&pb.CompactionRequest{Revision: revision}, time.Second); err == nil {
		count("compactions", 1)
	}
}

func (w *writer) send(request proto.Message) {
	m := pick(w.generator, w.source...)
	if !m.IsStarted() {
		return
	}
	response, err := m.attempt(request, time.Second)
	count("calls", 1)
	if err != nil {
		count("calls that failed or were refused", 1)
		return
	}
	w.revision = max(w.revision, outcomeOf(request, response, nil).revision)
}

// attempt calls as root, and logs in if a restart or a change of users has made that necessary.
func (m *member) attempt(request proto.Message, limit time.Duration) (proto.Message, error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	response, err := m.root().callUntil(ctx, request)
	if !needsLogin(err) {
		return response, err
	}
	m.tokens.Delete("root")
	m.root().callUntil(ctx, &pb.AuthenticateRequest{Name: "root", Password: rootPassword})
	return m.root().callUntil(ctx, request)
}

func needsLogin(err error) bool {
	text := status.Convert(err).Message()
	return status.Code(err) == codes.Unauthenticated || strings.Contains(text, "user name is empty") || strings.HasSuffix(text, " is old")
}

// answer repeats a call until it is served, or refused for its content.
func (m *member) answer(request proto.Message) (response proto.Message, err error) {
	passing := []codes.Code{codes.Unavailable, codes.DeadlineExceeded, codes.Unknown}
	for until := time.Now().Add(patience); time.Now().Before(until); time.Sleep(100 * time.Millisecond) {
		response, err = m.attempt(request, 10*time.Second)
		if !needsLogin(err) && !slices.Contains(passing, status.Code(err)) {
			return response, err
		}
	}
	fail("%s does not answer %T: %v", m.Name, request, err)
	return nil, err
}

// insist ends the run if the call is refused.
func insist[Response proto.Message](m *member, request proto.Message) Response {
	response, err := m.answer(request)
	if err != nil {
		fail("%s refuses %T %v: %v", m.Name, request, request, err)
	}
	return response.(Response)
}

// revisionOf makes a linearizable read, which a standby refuses.
func revisionOf(m *member) int64 {
	return insist[*pb.RangeResponse](m, &pb.RangeRequest{Key: []byte("-")}).Header.Revision
}
