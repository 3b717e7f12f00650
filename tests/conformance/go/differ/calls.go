package main

import (
	"context"
	"fmt"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// A streamed range goes to RangeStream. Its chunks are merged.
type streamed struct{ *pb.RangeRequest }

// An observing request goes to Observe.
type observing struct{ *v3electionpb.LeaderRequest }

// methodOf returns the first method of etcd's API that accepts the request.
func methodOf(request proto.Message) protoreflect.MethodDescriptor {
	input := request.ProtoReflect().Descriptor()
	services := input.ParentFile().Services()
	for i := range services.Len() {
		methods := services.Get(i).Methods()
		for n := range methods.Len() {
			if methods.Get(n).Input() != input {
				continue
			}
			switch request.(type) {
			case streamed:
				return methods.ByName("RangeStream")
			case observing:
				return methods.ByName("Observe")
			}
			return methods.Get(n)
		}
	}
	panic(fmt.Sprintf("no method accepts %T", request))
}

// A caller names the target of a call, its user, and whether it is sent as JSON over HTTP. Before its first login, a user has no token.
type caller struct {
	*member
	conn *grpc.ClientConn
	user string
	json bool
	// The header Grpc-Timeout of a JSON call, or 0 for none.
	jsonTimeout time.Duration
}

func (m *member) root() caller { return caller{member: m, conn: m.conn, user: "root"} }

// at returns the same caller at another member.
func (c caller) at(m *member) caller {
	c.member, c.conn = m, m.conn
	return c
}

func (c caller) String() string {
	return fmt.Sprintf("%s (user %q, JSON: %t)", c.Name, c.user, c.json)
}

// A stream has the responses to a request.
type stream interface{ RecvMsg(response any) error }

func (c caller) open(ctx context.Context, request proto.Message) (stream, error) {
	method := methodOf(request)
	known, _ := c.tokens.Load(c.user)
	token, _ := known.(string)
	if path := gatewayPath(method); c.json && path != "" {
		return post(ctx, c.ClientURL+path, token, c.jsonTimeout, request, method.IsStreamingServer())
	}
	if token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "token", token)
	}
	kind := &grpc.StreamDesc{ClientStreams: method.IsStreamingClient(), ServerStreams: method.IsStreamingServer()}
	s, err := c.conn.NewStream(ctx, kind, fmt.Sprintf("/%s/%s", method.Parent().FullName(), method.Name()))
	if err != nil {
		return nil, err
	}
	// After io.EOF, the stream has the status.
	if err := s.SendMsg(request); err != nil && err != io.EOF {
		return nil, err
	}
	return s, nil
}

// callUntil returns the first response, and keeps the token of a login.
func (c caller) callUntil(ctx context.Context, request proto.Message) (proto.Message, error) {
	s, err := c.open(ctx, request)
	if err != nil {
		return nil, err
	}
	if _, isStreamed := request.(streamed); isStreamed {
		return mergeChunks(s)
	}
	kind, err := protoregistry.GlobalTypes.FindMessageByName(methodOf(request).Output().FullName())
	if err != nil {
		panic(err)
	}
	response := kind.New().Interface()
	if err := s.RecvMsg(response); err != nil {
		return nil, err
	}
	if login, ok := response.(*pb.AuthenticateResponse); ok {
		c.tokens.Store(request.(*pb.AuthenticateRequest).Name, login.Token)
	}
	return response, nil
}

func mergeChunks(s stream) (proto.Message, error) {
	whole := &pb.RangeResponse{}
	for {
		chunk := &pb.RangeStreamResponse{}
		if err := s.RecvMsg(chunk); err == io.EOF {
			return whole, nil
		} else if err != nil {
			return nil, err
		}
		proto.Merge(whole, chunk.RangeResponse)
	}
}

func (c caller) call(request proto.Message) (proto.Message, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	return c.callUntil(ctx, request)
}

func (c caller) ask(request proto.Message) outcome {
	response, err := c.call(request)
	return outcomeOf(request, response, err)
}
