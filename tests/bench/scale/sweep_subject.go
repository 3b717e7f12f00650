package main

import (
	"context"
	"encoding/base64"
	"flag"
	"fmt"
	"io"
	"net/http"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcd "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// subject is a member that the sweep measures.
type subject struct {
	*trial
	size  int
	calls int             // So far, in all cases.
	ctx   context.Context // It ends with the case.
	token string          // Of the user that calls; empty without authentication.
}

// launchSubjects returns etcd and RaftKV.
func launchSubjects(directory string, flags []string) (subjects [2]*subject) {
	for program := range subjects {
		t := launch(directory, flag.Arg(program), 1, flags...)
		subjects[program] = &subject{trial: t, ctx: context.Background()}
	}
	// A member in service has compiled the code that all calls share.
	must(0, atBoth(func(program int) {
		inParallel(16, 0, 2000, func(int) {
			subjects[program].put([]byte("warm"), randomBytes(0, 10))
			subjects[program].send("KV/Range", &pb.RangeRequest{Key: []byte("warm")})
		})
	}))
	return subjects
}

// rawCodec passes encoded messages through, and drops answers that have no destination. Decoding them would take most of the sweep's time.
type rawCodec struct{}

func (rawCodec) Name() string { return "proto" }

func (rawCodec) Marshal(message any) ([]byte, error) {
	if encoded, ok := message.([]byte); ok {
		return encoded, nil
	}
	return proto.Marshal(message.(proto.Message))
}

func (rawCodec) Unmarshal(data []byte, message any) error {
	switch into := message.(type) {
	case *[]byte:
		*into = append([]byte(nil), data...)
	case proto.Message:
		return proto.Unmarshal(data, into)
	}
	return nil
}

var rawCalls = []grpc.CallOption{grpc.ForceCodec(rawCodec{}), grpc.MaxCallRecvMsgSize(1 << 30)}

// methodPath completes a name such as KV/Put.
func methodPath(method string) string {
	if strings.Contains(method, ".") {
		return "/" + method
	}
	return "/etcdserverpb." + method
}

func (s *subject) callContext() context.Context {
	if s.token == "" {
		return s.ctx
	}
	return metadata.AppendToOutgoingContext(s.ctx, "token", s.token)
}

func (s *subject) invoke(method string, request, answer any) error {
	return s.client.ActiveConnection().Invoke(s.callContext(), methodPath(method), request, answer, rawCalls...)
}

func (s *subject) ask(method string, request, answer any) {
	if err := s.invoke(method, request, answer); err != nil {
		panic(fmt.Sprint(method, ": ", err))
	}
}

func (s *subject) send(method string, request any) { s.ask(method, request, nil) }

// open starts a stream with its first request.
func (s *subject) open(method string, request any) grpc.ClientStream {
	both := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	stream := must(s.client.ActiveConnection().NewStream(s.callContext(), both, methodPath(method), rawCalls...))
	// A short answer can be complete before the request is sent. RecvMsg then has the status.
	if err := stream.SendMsg(request); err != io.EOF {
		must(0, err)
	}
	return stream
}

// drain sends one request, and reads the stream to its end.
func (s *subject) drain(method string, request any) {
	stream := s.open(method, request)
	must(0, stream.CloseSend())
	for err := stream.RecvMsg(nil); err != io.EOF; err = stream.RecvMsg(nil) {
		must(0, err)
	}
}

var (
	httpTransport = &http.Transport{MaxIdleConnsPerHost: 1000, DisableCompression: true}
	httpClient    = &http.Client{Transport: httpTransport}
)

// openHTTP sends a POST, or a GET if the body is empty.
func (s *subject) openHTTP(path, body string) io.ReadCloser {
	method := http.MethodPost
	if body == "" {
		method = http.MethodGet
	}
	response := must(httpClient.Do(must(http.NewRequestWithContext(s.ctx, method, s.Members[0].ClientURL+path, strings.NewReader(body)))))
	if response.StatusCode != http.StatusOK {
		panic(fmt.Sprintf("%s: %s %.200s", path, response.Status, must(io.ReadAll(response.Body))))
	}
	return response.Body
}

// sameHTTP repeats one HTTP request.
func (s *subject) sameHTTP(path, body string) work {
	return work{call: func(int) {
		answer := s.openHTTP(path, body)
		defer answer.Close()
		must(io.Copy(io.Discard, answer))
	}}
}

// same repeats one call.
func (s *subject) same(method string, request proto.Message) work {
	encoded := must(proto.Marshal(request))
	return work{call: func(int) { s.send(method, encoded) }}
}

// fixed is a case whose request does not depend on the size.
func fixed(name, method string, request proto.Message) sweepCase {
	return sweepCase{name, func(s *subject) work { return s.same(method, request) }}
}

func (s *subject) put(key, value []byte) {
	s.send("KV/Put", &pb.PutRequest{Key: key, Value: value})
}

// putKeys writes the keys from `first` to end-1 of a folder, with values of 256 bytes and 100 keys in a revision.
func (s *subject) putKeys(folder string, first, end int, lease int64) {
	inParallel(8, 0, (end-first+99)/100, func(batch int) {
		var puts []*pb.RequestOp
		for i := first + 100*batch; i < min(end, first+100*batch+100); i++ {
			puts = append(puts, putOp(&pb.PutRequest{Key: keyIn(folder, i), Value: randomBytes(i, smallValue), Lease: lease}))
		}
		s.send("KV/Txn", &pb.TxnRequest{Success: puts})
	})
}

func (s *subject) currentRevision() int64 {
	var answer pb.RangeResponse
	s.ask("KV/Range", &pb.RangeRequest{Key: []byte("none")}, &answer)
	return answer.Header.Revision
}

// keyIn scatters the keys, so that their order is not that of their writes.
func keyIn(folder string, i int) []byte {
	return fmt.Appendf(nil, "%s%08x", folder, uint32(i)*2654435761)
}

func endOf(folder string) []byte { return []byte(etcd.GetPrefixRangeEnd(folder)) }

func randomBytes(i, size int) []byte { return []byte(noise[i*1_000_003%(len(noise)-size):][:size]) }

func base64Of[T string | []byte](data T) string {
	return base64.StdEncoding.EncodeToString([]byte(data))
}

// listOf returns the items 0 to count-1.
func listOf[T any](count int, item func(i int) T) (items []T) {
	for i := range count {
		items = append(items, item(i))
	}
	return items
}

// fields encodes a message whose fields are numbered from 1. The types of Lock and Election are only in the module of etcd's server.
func fields(values ...any) (message []byte) {
	for i, value := range values {
		switch number := protowire.Number(i + 1); value := value.(type) {
		case int64:
			message = protowire.AppendVarint(protowire.AppendTag(message, number, protowire.VarintType), uint64(value))
		default:
			message = protowire.AppendBytes(protowire.AppendTag(message, number, protowire.BytesType), value.([]byte))
		}
	}
	return message
}

// afterHeader returns the second field of an answer of Lock or Campaign.
func afterHeader(answer []byte) []byte {
	for len(answer) > 0 {
		number, _, tagBytes := protowire.ConsumeTag(answer)
		value, valueBytes := protowire.ConsumeBytes(answer[tagBytes:])
		if number == 2 {
			return value
		}
		answer = answer[tagBytes+valueBytes:]
	}
	panic("the answer has only a header")
}

// briefly ends the streams that `use` opens.
func (s *subject) briefly(use func(s *subject)) {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	use(&subject{trial: s.trial, size: s.size, ctx: ctx, token: s.token})
}
