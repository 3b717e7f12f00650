package main

import (
	"bytes"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// changesTwice returns whether a transaction may put a key, and change it in another operation. With `overlooked`, only
// those count that etcd accepts and RaftKV refuses: an earlier operation deletes all keys from one on.
func changesTwice(t *pb.TxnRequest, overlooked bool) bool {
	for _, branch := range [][]*pb.RequestOp{t.GetSuccess(), t.GetFailure()} {
		for i, op := range branch {
			if changesTwice(op.GetRequestTxn(), overlooked) {
				return true
			}
			for j, other := range branch {
				for _, change := range leaves(other) {
					d := change.GetRequestDeleteRange()
					counts := !overlooked || d != nil && j < i && string(d.RangeEnd) == "\x00"
					if i != j && counts && slices.ContainsFunc(leaves(op), func(put *pb.RequestOp) bool { return meet(put.GetRequestPut(), change) }) {
						return true
					}
				}
			}
		}
	}
	return false
}

// meet returns whether the operation changes the key of the put. For etcd's check, an empty range contains its first key.
func meet(put *pb.PutRequest, change *pb.RequestOp) bool {
	if put == nil {
		return false
	}
	if d := change.GetRequestDeleteRange(); d != nil {
		return bytes.Equal(put.Key, d.Key) || inRange(put.Key, d.Key, d.RangeEnd)
	}
	return change.GetRequestPut() != nil && bytes.Equal(put.Key, change.GetRequestPut().Key)
}

func leaves(op *pb.RequestOp) (found []*pb.RequestOp) {
	t := op.GetRequestTxn()
	if t == nil {
		return []*pb.RequestOp{op}
	}
	for _, branch := range [][]*pb.RequestOp{t.Success, t.Failure} {
		for _, inner := range branch {
			found = append(found, leaves(inner)...)
		}
	}
	return found
}

func inRange(key, start, end []byte) bool {
	if len(end) == 0 {
		return bytes.Equal(key, start)
	}
	return bytes.Compare(key, start) >= 0 && (string(end) == "\x00" || bytes.Compare(key, end) < 0)
}
