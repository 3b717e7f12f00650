package main

import (
	"bytes"
	"cmp"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// An outcome has a response or an error, and its text: a line for each field, with checksums in place of long bytes.
type outcome struct {
	response proto.Message
	err      error
	lines    []string
	revision int64
}

func outcomeOf(request, response proto.Message, err error) outcome {
	if err != nil {
		return outcome{err: err, lines: []string{err.Error()}}
	}
	normalise(request, response)
	revision := response.(interface{ GetHeader() *pb.ResponseHeader }).GetHeader().GetRevision()
	return outcome{response: response, lines: linesOf(response.ProtoReflect(), "", nil), revision: revision}
}

// same ends the run if the outcomes differ.
func same(c caller, request proto.Message, want, got outcome) {
	for i := range max(len(want.lines), len(got.lines)) {
		if i >= len(want.lines) || i >= len(got.lines) || want.lines[i] != got.lines[i] {
			fail("%s answers differently to %T\n  %s\netcd, from line %d of %d:\n  %s\nRaftKV, of %d:\n  %s", c, request,
				excerpt(linesOf(request.ProtoReflect(), "", nil), 0, 80), i, len(want.lines), excerpt(want.lines, i, 8),
				len(got.lines), excerpt(got.lines, i, 8))
		}
	}
}

func excerpt(lines []string, from, count int) string {
	return strings.Join(lines[min(from, len(lines)):min(from+count, len(lines))], "\n  ")
}

func linesOf(message protoreflect.Message, path string, lines []string) []string {
	fields := message.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		name := string(field.Name())
		if !message.Has(field) || name == "cluster_id" || name == "member_id" || name == "raft_term" {
			continue
		}
		add := func(path string, value protoreflect.Value) {
			switch field.Kind() {
			case protoreflect.MessageKind:
				if kv, ok := value.Message().Interface().(*mvccpb.KeyValue); ok {
					lines = append(lines, path+" = "+textOf(kv))
					return
				}
				lines = linesOf(value.Message(), path+".", append(lines, path))
			case protoreflect.BytesKind:
				lines = append(lines, path+" = "+brief(value.Bytes()))
			default:
				lines = append(lines, path+" = "+value.String())
			}
		}
		if !field.IsList() {
			add(path+name, message.Get(field))
			continue
		}
		for list, n := message.Get(field).List(), 0; n < list.Len(); n++ {
			add(path+name+"["+strconv.Itoa(n)+"]", list.Get(n))
		}
	}
	return lines
}

func brief(b []byte) string {
	if len(b) <= 24 {
		return strconv.QuoteToASCII(string(b))
	}
	return strconv.QuoteToASCII(string(b[:8])+"..."+string(b[len(b)-6:])) + "/" + strconv.Itoa(len(b)) + "/" + strconv.FormatUint(uint64(crc32.ChecksumIEEE(b)), 16)
}

// textOf returns the key, the value, both revisions, the version and the lease.
func textOf(kv *mvccpb.KeyValue) string {
	if kv == nil {
		return ""
	}
	text := append(make([]byte, 0, 128), brief(kv.Key)+" "+brief(kv.Value)...)
	for _, number := range [...]int64{kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease} {
		text = strconv.AppendInt(append(text, ' '), number, 10)
	}
	return string(text)
}

// normalise removes what two correct servers may differ in.
func normalise(request proto.Message, response proto.Message) {
	switch r := response.(type) {
	case *pb.RangeResponse:
		if asked, ok := request.(streamed); ok {
			request = asked.RangeRequest
		}
		breakTies(request.(*pb.RangeRequest), r)
	case *pb.TxnResponse:
		operations := request.(*pb.TxnRequest).Failure
		if r.Succeeded {
			operations = request.(*pb.TxnRequest).Success
		}
		for i, each := range r.Responses[:min(len(r.Responses), len(operations))] {
			if inner := each.GetResponseRange(); inner != nil && operations[i].GetRequestRange() != nil {
				normalise(operations[i].GetRequestRange(), inner)
			} else if inner := each.GetResponseTxn(); inner != nil && operations[i].GetRequestTxn() != nil {
				normalise(operations[i].GetRequestTxn(), inner)
			}
		}
	case *pb.LeaseTimeToLiveResponse:
		r.Header, r.TTL = nil, min(r.TTL, 1)
		slices.SortFunc(r.Keys, bytes.Compare)
	case *pb.LeaseKeepAliveResponse:
		r.Header = nil
	case *pb.AuthenticateResponse:
		r.Token = ""
	case *pb.LeaseLeasesResponse:
		slices.SortFunc(r.Leases, func(a, b *pb.LeaseStatus) int { return cmp.Compare(a.ID, b.ID) })
	}
}

// breakTies orders equal neighbours by key, because etcd's sort is not stable. Where a limit cuts through equal ones, only their number counts.
func breakTies(request *pb.RangeRequest, response *pb.RangeResponse) {
	if request.SortTarget == pb.RangeRequest_KEY {
		return
	}
	tied := func(a, b *mvccpb.KeyValue) bool {
		switch request.SortTarget {
		case pb.RangeRequest_VERSION:
			return a.Version == b.Version
		case pb.RangeRequest_CREATE:
			return a.CreateRevision == b.CreateRevision
		case pb.RangeRequest_MOD:
			return a.ModRevision == b.ModRevision
		}
		return bytes.Equal(a.Value, b.Value)
	}
	kvs := response.Kvs
	for start, end := 0, 0; start < len(kvs); start = end {
		for end < len(kvs) && tied(kvs[start], kvs[end]) {
			end++
		}
		slices.SortFunc(kvs[start:end], func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) })
		for i := start; i < end && end == len(kvs) && response.More; i++ {
			kvs[i] = &mvccpb.KeyValue{}
		}
	}
}
