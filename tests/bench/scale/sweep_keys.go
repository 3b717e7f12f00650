package main

import (
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

const listed = "/listed/"

var keyGroups = []sweepGroup{
	{name: "range", unit: "keys", sizes: []int{10, 2000}, grow: growListed, cases: rangeCases},
	{name: "value", unit: "bytes", sizes: []int{100, 50_000}, cases: valueCases},
	{name: "txn", unit: "operations", sizes: []int{1, 100}, grow: growListed, cases: txnCases},
	{name: "delete", unit: "keys", sizes: []int{10, 1000}, cases: deleteCases},
}

func growListed(s *subject, from, size int) { s.putKeys(listed, from, size, 0) }

func putOp(r *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
}

func rangeOp(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

func deleteOp(r *pb.DeleteRangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}}
}

func txnOp(r *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}
}

func ops(all ...*pb.RequestOp) []*pb.RequestOp { return all }

func overListed(r *pb.RangeRequest) *pb.RangeRequest {
	r.Key, r.RangeEnd = []byte(listed), endOf(listed)
	return r
}

func listing(name string, r *pb.RangeRequest) sweepCase {
	return fixed(name, "KV/Range", overListed(r))
}

func streaming(name string, r *pb.RangeRequest) sweepCase {
	return sweepCase{name, func(s *subject) work { return work{call: func(int) { s.drain("KV/RangeStream", r) }} }}
}

// differs holds for every key that exists.
func differs(target pb.Compare_CompareTarget, key, end []byte) *pb.Compare {
	c := &pb.Compare{Key: key, RangeEnd: end, Target: target, Result: pb.Compare_NOT_EQUAL}
	switch target {
	case pb.Compare_VALUE:
		c.TargetUnion = &pb.Compare_Value{Value: []byte("other")}
	case pb.Compare_LEASE:
		c.TargetUnion = &pb.Compare_Lease{Lease: 1}
	}
	return c
}

func comparing(name string, target pb.Compare_CompareTarget, then ...*pb.RequestOp) sweepCase {
	return fixed(name, "KV/Txn", &pb.TxnRequest{Compare: []*pb.Compare{differs(target, []byte(listed), endOf(listed))}, Success: then})
}

func listingJSON(name, options string) sweepCase {
	body := fmt.Sprintf(`{"key":%q,"range_end":%q%s}`, base64Of(listed), base64Of(endOf(listed)), options)
	return sweepCase{name, func(s *subject) work { return s.sameHTTP("/v3/kv/range", body) }}
}

const ascend, descend = pb.RangeRequest_ASCEND, pb.RangeRequest_DESCEND

var smallPut = putOp(&pb.PutRequest{Key: []byte("other"), Value: []byte("x")})

var rangeCases = []sweepCase{
	fixed("one-key", "KV/Range", &pb.RangeRequest{Key: keyIn(listed, 1)}),
	fixed("one-key-serializable", "KV/Range", &pb.RangeRequest{Key: keyIn(listed, 1), Serializable: true}),
	fixed("missing-key", "KV/Range", &pb.RangeRequest{Key: []byte(listed)}),
	listing("all", &pb.RangeRequest{}),
	listing("serializable", &pb.RangeRequest{Serializable: true}),
	fixed("from-key", "KV/Range", &pb.RangeRequest{Key: []byte(listed), RangeEnd: []byte{0}}),
	listing("limit", &pb.RangeRequest{Limit: 10}),
	listing("count-only", &pb.RangeRequest{CountOnly: true}),
	listing("keys-only", &pb.RangeRequest{KeysOnly: true}),
	listing("keys-only-limit", &pb.RangeRequest{KeysOnly: true, Limit: 10}),
	listing("descending", &pb.RangeRequest{SortOrder: descend}),
	listing("last-key", &pb.RangeRequest{SortOrder: descend, Limit: 1}),
	listing("sort-version", &pb.RangeRequest{SortOrder: ascend, SortTarget: pb.RangeRequest_VERSION}),
	listing("sort-create", &pb.RangeRequest{SortOrder: ascend, SortTarget: pb.RangeRequest_CREATE}),
	listing("sort-mod-keys-only", &pb.RangeRequest{SortOrder: descend, SortTarget: pb.RangeRequest_MOD, KeysOnly: true}),
	listing("sort-value", &pb.RangeRequest{SortOrder: ascend, SortTarget: pb.RangeRequest_VALUE}),
	listing("sort-value-limit", &pb.RangeRequest{SortOrder: descend, SortTarget: pb.RangeRequest_VALUE, Limit: 10}),
	listing("first-created", &pb.RangeRequest{SortOrder: ascend, SortTarget: pb.RangeRequest_CREATE, Limit: 1}),
	listing("min-mod-none", &pb.RangeRequest{MinModRevision: 1 << 40}),
	listing("max-mod-all", &pb.RangeRequest{MaxModRevision: 1 << 40}),
	listing("min-create-limit", &pb.RangeRequest{MinCreateRevision: 1, Limit: 10}),
	listing("max-create-count", &pb.RangeRequest{MaxCreateRevision: 1 << 40, CountOnly: true}),
	streaming("stream", overListed(&pb.RangeRequest{})),
	streaming("stream-limit", overListed(&pb.RangeRequest{Limit: 10})),
	streaming("stream-keys-only", overListed(&pb.RangeRequest{KeysOnly: true})),
	fixed("in-txn", "KV/Txn", &pb.TxnRequest{Success: ops(rangeOp(overListed(&pb.RangeRequest{})))}),
	fixed("after-put", "KV/Txn", &pb.TxnRequest{Success: ops(smallPut, rangeOp(overListed(&pb.RangeRequest{})))}),
	fixed("count-after-put", "KV/Txn", &pb.TxnRequest{Success: ops(smallPut, rangeOp(overListed(&pb.RangeRequest{CountOnly: true})))}),
	comparing("compare-version", pb.Compare_VERSION),
	comparing("compare-create", pb.Compare_CREATE),
	comparing("compare-lease", pb.Compare_LEASE),
	comparing("compare-value", pb.Compare_VALUE),
	comparing("compare-mod-and-put", pb.Compare_MOD, smallPut),
	listingJSON("json", ""),
	listingJSON("json-keys-only", `,"keys_only":true`),
	inThePast("old-revision", &pb.RangeRequest{}),
	inThePast("old-revision-limit", &pb.RangeRequest{Limit: 10}),
	inThePast("old-revision-count", &pb.RangeRequest{CountOnly: true}),
}

// inThePast reads keys that have all changed since.
func inThePast(name string, options *pb.RangeRequest) sweepCase {
	return sweepCase{name, func(s *subject) work {
		r := overListed(proto.CloneOf(options))
		r.Revision = s.currentRevision()
		s.putKeys(listed, 0, s.size, 0)
		return s.same("KV/Range", r)
	}}
}

var oneKey = []byte("/one")

// onValue repeats a call after oneKey has got a value of the size.
func onValue(name, method string, request func(s *subject, value []byte) proto.Message) sweepCase {
	return sweepCase{name, func(s *subject) work {
		s.put(oneKey, randomBytes(0, s.size))
		return s.same(method, request(s, randomBytes(0, s.size)))
	}}
}

func putting(name string, options *pb.PutRequest) sweepCase {
	return onValue(name, "KV/Put", func(_ *subject, value []byte) proto.Message {
		r := proto.CloneOf(options)
		if r.Key = oneKey; !r.IgnoreValue {
			r.Value = value
		}
		return r
	})
}

func deletingValue(name string, withPrevious bool) sweepCase {
	return sweepCase{name, func(s *subject) work {
		return work{
			before: func(i int) { s.put(keyIn("/deleted/", i), randomBytes(i, s.size)) },
			call: func(i int) {
				s.send("KV/DeleteRange", &pb.DeleteRangeRequest{Key: keyIn("/deleted/", i), PrevKv: withPrevious})
			},
		}
	}}
}

func hasValue(value []byte) []*pb.Compare {
	return []*pb.Compare{{Key: oneKey, Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{Value: value}}}
}

var valueCases = []sweepCase{
	putting("put", &pb.PutRequest{}),
	putting("put-prev-kv", &pb.PutRequest{PrevKv: true}),
	putting("put-ignore-value", &pb.PutRequest{IgnoreValue: true}),
	putting("put-ignore-lease", &pb.PutRequest{IgnoreLease: true}),
	onValue("put-with-lease", "KV/Put", func(s *subject, value []byte) proto.Message {
		return &pb.PutRequest{Key: oneKey, Value: value, Lease: s.grant()}
	}),
	onValue("get", "KV/Range", func(*subject, []byte) proto.Message { return &pb.RangeRequest{Key: oneKey} }),
	onValue("get-keys-only", "KV/Range", func(*subject, []byte) proto.Message { return &pb.RangeRequest{Key: oneKey, KeysOnly: true} }),
	onValue("compare", "KV/Txn", func(_ *subject, value []byte) proto.Message { return &pb.TxnRequest{Compare: hasValue(value)} }),
	onValue("compare-and-swap", "KV/Txn", func(_ *subject, value []byte) proto.Message {
		return &pb.TxnRequest{Compare: hasValue(value), Success: ops(putOp(&pb.PutRequest{Key: oneKey, Value: value}))}
	}),
	onValue("conflict", "KV/Txn", func(_ *subject, value []byte) proto.Message {
		put, get := putOp(&pb.PutRequest{Key: oneKey, Value: value}), rangeOp(&pb.RangeRequest{Key: oneKey})
		return &pb.TxnRequest{Compare: []*pb.Compare{{Key: oneKey, Target: pb.Compare_MOD}}, Success: ops(put), Failure: ops(get)}
	}),
	{"list-of-20", func(s *subject) work {
		inParallel(8, 0, 20, func(i int) { s.put(keyIn(listed, i), randomBytes(i, s.size)) })
		return s.same("KV/Range", overListed(&pb.RangeRequest{}))
	}},
	deletingValue("delete", false),
	deletingValue("delete-prev-kv", true),
	{"json-put", func(s *subject) work {
		return s.sameHTTP("/v3/kv/put", fmt.Sprintf(`{"key":%q,"value":%q}`, base64Of(oneKey), base64Of(randomBytes(0, s.size))))
	}},
	{"json-get", func(s *subject) work {
		s.put(oneKey, randomBytes(0, s.size))
		return s.sameHTTP("/v3/kv/range", fmt.Sprintf(`{"key":%q}`, base64Of(oneKey)))
	}},
	watchingValue("watch", false),
	watchingValue("watch-prev-kv", true),
	{"long-key-put", func(s *subject) work { return work{call: func(i int) { s.put(s.longKey(i), nil) }} }},
	{"long-key-get", func(s *subject) work {
		inParallel(8, 0, longKeys, func(i int) { s.put(s.longKey(i), nil) })
		return work{call: func(i int) { s.send("KV/Range", &pb.RangeRequest{Key: s.longKey(i)}) }}
	}},
}

const longKeys = 32

// longKey has a tenth of the size, and differs from the other long keys only at its end.
func (s *subject) longKey(i int) []byte { return keyIn(strings.Repeat("k", s.size/10), i%longKeys) }

// ofOperations repeats a transaction with an operation for each of the listed keys.
func ofOperations(name string, operation func(key []byte) *pb.RequestOp) sweepCase {
	return sweepCase{name, func(s *subject) work {
		return s.same("KV/Txn", &pb.TxnRequest{Success: listOf(s.size, func(i int) *pb.RequestOp { return operation(keyIn(listed, i)) })})
	}}
}

func ofCompares(name string, target pb.Compare_CompareTarget, then ...*pb.RequestOp) sweepCase {
	return sweepCase{name, func(s *subject) work {
		compares := listOf(s.size, func(i int) *pb.Compare { return differs(target, keyIn(listed, i), nil) })
		return s.same("KV/Txn", &pb.TxnRequest{Compare: compares, Success: then})
	}}
}

func putOf(key []byte) *pb.RequestOp {
	return putOp(&pb.PutRequest{Key: key, Value: randomBytes(0, smallValue)})
}

var txnCases = []sweepCase{
	ofOperations("puts", putOf),
	ofOperations("puts-prev-kv", func(key []byte) *pb.RequestOp { return putOp(&pb.PutRequest{Key: key, Value: key, PrevKv: true}) }),
	ofOperations("gets", func(key []byte) *pb.RequestOp { return rangeOp(&pb.RangeRequest{Key: key}) }),
	ofOperations("ranges", func(key []byte) *pb.RequestOp {
		return rangeOp(&pb.RangeRequest{Key: key, RangeEnd: endOf(string(key))})
	}),
	ofOperations("empty-deletes", func(key []byte) *pb.RequestOp {
		return deleteOp(&pb.DeleteRangeRequest{Key: fmt.Appendf(nil, "%s/", key), RangeEnd: fmt.Appendf(nil, "%s0", key)})
	}),
	ofOperations("nested", func(key []byte) *pb.RequestOp {
		return txnOp(&pb.TxnRequest{Compare: []*pb.Compare{differs(pb.Compare_MOD, key, nil)}, Success: ops(putOf(key)), Failure: ops(putOf(key))})
	}),
	{"deeply-nested", func(s *subject) work {
		r := &pb.TxnRequest{Success: ops(smallPut)}
		for i := range min(s.size, 1+s.size/20) {
			r = &pb.TxnRequest{Success: ops(putOf(keyIn(listed, i)), txnOp(r))}
		}
		return s.same("KV/Txn", r)
	}},
	{"mixed", func(s *subject) work {
		return s.same("KV/Txn", &pb.TxnRequest{Success: listOf(s.size, func(i int) *pb.RequestOp {
			key := keyIn(listed, i)
			return ops(putOf(key), rangeOp(&pb.RangeRequest{Key: key}), deleteOp(&pb.DeleteRangeRequest{Key: append(key, '/')}))[i%3]
		})})
	}},
	ofCompares("compares", pb.Compare_MOD),
	ofCompares("value-compares-and-put", pb.Compare_VALUE, smallPut),
	{"deletes", func(s *subject) work {
		return work{before: func(i int) { s.putKeys(folderOf(i), 0, s.size, 0) }, call: func(i int) {
			s.send("KV/Txn", &pb.TxnRequest{Success: listOf(s.size, func(n int) *pb.RequestOp {
				return deleteOp(&pb.DeleteRangeRequest{Key: keyIn(folderOf(i), n)})
			})})
		}}
	}},
	{"json", func(s *subject) work {
		puts := listOf(s.size, func(i int) string {
			return fmt.Sprintf(`{"request_put":{"key":%q,"value":%q}}`, base64Of(keyIn(listed, i)), base64Of(randomBytes(i, smallValue)))
		})
		return s.sameHTTP("/v3/kv/txn", `{"success":[`+strings.Join(puts, ",")+`]}`)
	}},
}

// folderOf gives each call keys of its own.
func folderOf(call int) string { return fmt.Sprint("/folders/", call, "/") }

func (s *subject) deleteFolder(folder string, withPrevious bool) {
	s.send("KV/DeleteRange", &pb.DeleteRangeRequest{Key: []byte(folder), RangeEnd: endOf(folder), PrevKv: withPrevious})
}

func deleting(name string, withPrevious bool) sweepCase {
	return sweepCase{name, func(s *subject) work {
		return work{before: func(i int) { s.putKeys(folderOf(i), 0, s.size, 0) }, call: func(i int) { s.deleteFolder(folderOf(i), withPrevious) }}
	}}
}

// overDeleted repeats a call for a range whose keys are all deleted, as in a queue.
func overDeleted(name, method string, request proto.Message) sweepCase {
	return sweepCase{name, func(s *subject) work {
		s.putKeys(listed, 0, s.size, 0)
		s.deleteFolder(listed, false)
		return s.same(method, request)
	}}
}

// compacting includes the work that a member does after its answer. etcd pauses between its batches, so that work can take long.
func compacting(name string, isPhysical bool) sweepCase {
	return sweepCase{name, func(s *subject) work {
		return work{maxCalls: 1, before: func(int) { s.putKeys("/compacted/", 0, s.size, 0) }, call: func(int) {
			s.send("KV/Compact", &pb.CompactionRequest{Revision: s.currentRevision(), Physical: isPhysical})
			s.awaitIdle()
		}}
	}}
}

var deleteCases = []sweepCase{
	compacting("compact", false),
	compacting("compact-physical", true),
	deleting("range", false),
	deleting("range-prev-kv", true),
	{"lease-revoke", func(s *subject) work {
		return work{
			before: func(i int) { s.putKeys(folderOf(i), 0, s.size, s.grantAs(i)) },
			call:   func(i int) { s.send("Lease/LeaseRevoke", &pb.LeaseRevokeRequest{ID: leaseOf(i)}) },
		}
	}},
	overDeleted("again", "KV/DeleteRange", &pb.DeleteRangeRequest{Key: []byte(listed), RangeEnd: endOf(listed)}),
	overDeleted("list-afterwards", "KV/Range", overListed(&pb.RangeRequest{Limit: 1})),
}
