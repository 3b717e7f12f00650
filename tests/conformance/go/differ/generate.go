package main

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
)

// A generator makes requests from its seed, and from the revisions that etcd has answered.
type generator struct {
	*rand.Rand
	noise               []byte
	families            []family
	leases              []int64
	revision, compacted int64
	// With sure, no request is made that only the state could refuse: a refusal has no revision that would order it in a burst.
	sure bool
	// What is left of the size limit for this request.
	room int
	// isRestricted is set while other users than root call.
	isRestricted bool
}

// A family is a set of keys with one prefix.
type family struct {
	prefix []byte
	keys   int
	// How many of 100 values are large.
	large int
}

func newGenerator(seed uint64) *generator {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 1)), noise: make([]byte, 3<<20), revision: 1}
	for i := range g.noise {
		g.noise[i] = byte(g.Uint32())
	}
	// Runs of the bytes that the log escapes.
	for range 200 {
		copy(g.noise[g.IntN(len(g.noise)):], bytes.Repeat([]byte{pick[byte](g, 0, 0xfe, 0xff)}, g.IntN(5000)))
	}
	long := func(start string, filler byte, length int) []byte {
		return append([]byte(start), bytes.Repeat([]byte{filler}, length)...)
	}
	g.families = []family{
		{[]byte("/many/"), 6000, 0}, {[]byte("/registry/pods/"), 300, 5}, {[]byte("/registry/pods/\x00"), 30, 5}, {[]byte("/hot/"), 3, 2},
		{[]byte("/blob/"), 120, 80}, {[]byte("\x00"), 20, 5}, {[]byte("\xff\xff"), 20, 5}, {long("/shared/", 'p', 300), 200, 2},
		{long("/shared/", 'p', 505), 40, 2}, {long("/zero/", 0, 2000), 40, 2}, {long("/cell/", 0xff, 16370), 10, 5},
		{long("/huge/", 'k', 100_000), 5, 5},
	}
	g.leases = []int64{1, 2, 127, 128, 1 << 31, 1<<32 + 1, 1<<53 + 1, math.MaxInt64, -1, -1 << 32, math.MinInt64, g.Int64()}
	return g
}

func pick[T any](g *generator, choices ...T) T { return choices[g.IntN(len(choices))] }

func (g *generator) percent(p int) bool { return g.IntN(100) < p }

// wrong returns whether the next argument is to be invalid.
func (g *generator) wrong() bool { return !g.sure && g.IntN(150) == 0 }

func (g *generator) family() family {
	return g.families[pick(g, 0, 0, 1, 1, 1, 1, 2, 3, 3, 4, 4, 4, 5, 6, 7, 7, 8, 9, 10, g.IntN(12))]
}

func (f family) key(n int) []byte {
	endings := []string{"", "\x00", "\xff", "\x00\x00", "/a"}
	return fmt.Appendf(bytes.Clone(f.prefix), "%04d%s", n/len(endings), endings[n%len(endings)])
}

func (g *generator) keyOf(f family) []byte {
	if g.room -= len(f.prefix) + 64; g.room < 0 {
		f = g.families[3]
	}
	if g.wrong() {
		return nil
	}
	if g.percent(2) {
		return f.prefix
	}
	return f.key(g.IntN(f.keys))
}

// span returns a key, and the end of a range or nil. With wide, it can be a whole family, or more.
func (g *generator) span(wide bool) (key, end []byte) {
	key, end = g.anySpan(wide)
	// etcd's tree of permissions can miss the one that covers a range whose end is before its key, depending on the shape of the tree.
	if g.isRestricted && len(end) > 1 && bytes.Compare(end, key) < 0 {
		return end, key
	}
	return key, end
}

func (g *generator) anySpan(wide bool) (key, end []byte) {
	f := g.family()
	if g.room -= 2 * len(f.prefix); g.room < 0 {
		f = g.families[3]
	}
	n := g.IntN(f.keys)
	switch roll := g.IntN(100); {
	case roll < 45:
		return g.keyOf(f), nil
	case roll < 48:
		return f.key(n), append(f.key(n), 0)
	case roll < 50:
		return f.key(n), f.key(max(0, n-g.IntN(6)))
	case roll < 75 || !wide:
		return f.key(n), f.key(n + g.IntN(12))
	case roll < 96:
		return pick(g, f.prefix, f.key(n)), []byte(clientv3.GetPrefixRangeEnd(string(f.prefix)))
	}
	return pick(g, []byte{0}, f.key(n)), []byte{0}
}

func (g *generator) value(f family) []byte {
	size := pick(g, 0, 1, 2, g.IntN(20), g.IntN(200), g.IntN(200), 900+g.IntN(200), g.IntN(3000))
	if g.percent(f.large) {
		size = pick(g, 8100+g.IntN(200), 16300+g.IntN(200), 65536+g.IntN(3)-1, g.IntN(100_000), g.IntN(100_000), g.IntN(300_000),
			pick(g, 256<<10, 1<<20, g.IntN(1<<20)))
	}
	size = max(0, min(size, g.room))
	g.room -= size
	if size <= 2 {
		return bytes.Repeat([]byte{pick[byte](g, 0, 'a', 0xff)}, size)
	}
	start := g.IntN(len(g.noise) - size)
	return g.noise[start : start+size]
}

// readable returns a revision that can be read.
func (g *generator) readable() int64 {
	first := max(1, g.compacted)
	return pick(g, first, g.revision, max(first, g.revision-g.Int64N(20)), first+g.Int64N(g.revision-first+1), first+g.Int64N(g.revision-first+1))
}

func (g *generator) anyRevision() int64 {
	if g.sure || g.percent(90) {
		return g.readable()
	}
	return pick(g, max(0, g.compacted-1), g.revision+1, 1, -1, math.MaxInt64)
}

func (g *generator) put() *pb.PutRequest {
	f := g.family()
	r := &pb.PutRequest{Key: g.keyOf(f), PrevKv: g.percent(30)}
	if r.IgnoreValue = !g.sure && g.percent(4); !r.IgnoreValue {
		r.Value = g.value(f)
	}
	if r.IgnoreLease = !g.sure && g.percent(4); !r.IgnoreLease && !g.sure && g.percent(15) {
		r.Lease = pick(g, g.leases...)
	}
	if g.wrong() {
		r.IgnoreValue, r.IgnoreLease, r.Lease = g.percent(50), g.percent(50), pick(g, g.leases...)
	}
	return r
}

func (g *generator) delete() *pb.DeleteRangeRequest {
	key, end := g.span(g.percent(2))
	return &pb.DeleteRangeRequest{Key: key, RangeEnd: end, PrevKv: g.percent(50)}
}

func (g *generator) plainRange() *pb.RangeRequest {
	r := &pb.RangeRequest{KeysOnly: g.percent(20), CountOnly: g.percent(10)}
	r.Key, r.RangeEnd = g.span(true)
	if g.percent(50) {
		r.Revision = g.anyRevision()
	}
	if g.percent(60) {
		r.Limit = pick[int64](g, 1, 1, 2, 10, 10, 100, 2048, -1, math.MaxInt64)
	}
	return r
}

func (g *generator) anyRange() *pb.RangeRequest {
	r := g.plainRange()
	r.Serializable = g.percent(10)
	if g.percent(25) {
		r.SortOrder, r.SortTarget = pb.RangeRequest_SortOrder(g.IntN(3)), pb.RangeRequest_SortTarget(pick(g, 0, g.IntN(5)))
	}
	if g.wrong() {
		r.SortOrder, r.SortTarget = pb.RangeRequest_SortOrder(g.IntN(4)), pb.RangeRequest_SortTarget(4+g.IntN(2))
	}
	for _, bound := range []*int64{&r.MinModRevision, &r.MaxModRevision, &r.MinCreateRevision, &r.MaxCreateRevision} {
		if g.percent(5) {
			*bound = pick(g, g.readable(), g.Int64N(g.revision+1), -1)
		}
	}
	return r
}

func (g *generator) compare() *pb.Compare {
	c := &pb.Compare{Result: pb.Compare_CompareResult(pick(g, 0, 1, 2, 3, 3)), Target: pb.Compare_CompareTarget(g.IntN(5))}
	c.Key, c.RangeEnd = g.span(true)
	switch c.Target {
	case pb.Compare_VERSION:
		c.TargetUnion = &pb.Compare_Version{Version: pick[int64](g, 0, 1, 2, 10, -1, math.MaxInt64)}
	case pb.Compare_CREATE:
		c.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: pick(g, 0, g.readable())}
	case pb.Compare_MOD:
		c.TargetUnion = &pb.Compare_ModRevision{ModRevision: pick(g, 0, g.readable())}
	case pb.Compare_LEASE:
		c.TargetUnion = &pb.Compare_Lease{Lease: pick(g, 0, pick(g, g.leases...))}
	case pb.Compare_VALUE:
		c.TargetUnion = &pb.Compare_Value{Value: g.value(family{})}
	}
	if g.wrong() {
		c.Target = pb.Compare_CompareTarget(g.IntN(5))
	}
	return c
}

func (g *generator) txn(depth int, reads bool) *pb.TxnRequest {
	t := &pb.TxnRequest{}
	for range pick(g, 0, 1, 1, 1, 2, 3) {
		t.Compare = append(t.Compare, g.compare())
	}
	for _, branch := range []*[]*pb.RequestOp{&t.Success, &t.Failure} {
		for range pick(g, 0, 1, 1, 2, 3, 6-depth) {
			op := &pb.RequestOp{}
			switch roll := g.IntN(100); {
			case g.wrong():
				// An operation without a request.
			case roll < 12 && depth < 3:
				op.Request = &pb.RequestOp_RequestTxn{RequestTxn: g.txn(depth+1, reads)}
			case roll < 40 || reads:
				r := g.anyRange()
				// A negative revision means the latest one. In a transaction, a bug of etcd refuses it as compacted.
				r.Revision = max(0, r.Revision)
				op.Request = &pb.RequestOp_RequestRange{RequestRange: r}
			case roll < 85:
				op.Request = &pb.RequestOp_RequestPut{RequestPut: g.put()}
			default:
				op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: g.delete()}
			}
			*branch = append(*branch, op)
		}
	}
	return t
}

// bulk puts many neighbours at once, so that ranges, deletions and revocations take several steps.
func (g *generator) bulk() *pb.TxnRequest {
	t, f := &pb.TxnRequest{}, g.families[pick(g, 0, 0, 0, 1, 7)]
	first, lease := g.IntN(f.keys-128), pick(g, 0, g.leases[0])
	// One more is above the limit.
	surplus := 1
	if g.sure {
		surplus = 0
	}
	for n := range 128 + pick(g, 0, 0, 0, 0, 0, 0, 0, surplus) {
		put := &pb.PutRequest{Key: f.key(first + n), Value: g.value(family{})}
		if !g.sure {
			put.Lease = lease
		}
		t.Success = append(t.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
	}
	return t
}

// keyCall returns a request of the service KV, but no compaction.
func (g *generator) keyCall() proto.Message {
	g.room = 1_400_000
	switch roll := g.IntN(100); {
	case roll < 42:
		return g.put()
	case roll < 47:
		return g.delete()
	case roll < 70:
		return g.anyRange()
	case roll < 73:
		if g.sure {
			return streamed{g.plainRange()}
		}
		return streamed{pick(g, g.plainRange, g.anyRange)()}
	case roll < 76:
		return g.bulk()
	}
	t := g.txn(0, g.percent(20))
	if changesTwice(t, !g.sure) {
		return g.keyCall()
	}
	return t
}

func (g *generator) leaseCall() proto.Message {
	id := pick(g, g.leases...)
	// These leases outlast a run, and their time is saved every five minutes. The last TTL is above the limit.
	grant := &pb.LeaseGrantRequest{ID: id, TTL: pick[int64](g, 100_000, 100_000, 9_000_000_000, 9_000_000_000, 9_000_000_001)}
	return pick[proto.Message](g, grant, grant, grant, grant, &pb.LeaseRevokeRequest{ID: id}, &pb.LeaseKeepAliveRequest{ID: id},
		&pb.LeaseTimeToLiveRequest{ID: id, Keys: true}, &pb.LeaseTimeToLiveRequest{ID: id}, &pb.LeaseLeasesRequest{})
}

func (g *generator) watch() *pb.WatchCreateRequest {
	g.room = 1_400_000
	w := &pb.WatchCreateRequest{PrevKv: g.percent(60), Fragment: g.percent(30), StartRevision: g.readable()}
	for w.Key == nil || len(w.RangeEnd) > 0 && !inRange(w.Key, w.Key, w.RangeEnd) {
		w.Key, w.RangeEnd = g.span(true)
	}
	if g.percent(15) {
		w.Key, w.RangeEnd = []byte{0}, []byte{0}
	}
	if g.percent(25) {
		w.Filters = []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_FilterType(g.IntN(2))}
	}
	return w
}
