package main

import (
	"context"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// fields is a message of raft.proto, for which there is no Go code. The values are of type int, string or fields.
type fields map[protowire.Number]any

func (f fields) appendTo(bytes []byte) []byte {
	for number, value := range f {
		switch value := value.(type) {
		case int:
			bytes = protowire.AppendVarint(protowire.AppendTag(bytes, number, protowire.VarintType), uint64(value))
		case string:
			bytes = protowire.AppendString(protowire.AppendTag(bytes, number, protowire.BytesType), value)
		case fields:
			bytes = protowire.AppendBytes(protowire.AppendTag(bytes, number, protowire.BytesType), value.appendTo(nil))
		default:
			panic(value)
		}
	}
	return bytes
}

// stringField returns a field of an encoded message, or "".
func stringField(message []byte, wanted protowire.Number) string {
	for len(message) > 0 {
		number, _, length := protowire.ConsumeField(message)
		if number == wanted {
			text, _ := protowire.ConsumeString(message[protowire.SizeTag(number):])
			return text
		}
		message = message[length:]
	}
	return ""
}

// rawCodec leaves responses undecoded, so that the callers cost less than the member.
type rawCodec struct{}

func (rawCodec) Name() string { return "proto" }

func (rawCodec) Marshal(request any) (mem.BufferSlice, error) {
	var bytes []byte
	switch request := request.(type) {
	case []byte:
		bytes = request
	case fields:
		bytes = request.appendTo(nil)
	case proto.Message:
		bytes = must(proto.Marshal(request))
	}
	return mem.BufferSlice{mem.SliceBuffer(bytes)}, nil
}

func (rawCodec) Unmarshal(data mem.BufferSlice, response any) error {
	if kept, ok := response.(*[]byte); ok {
		*kept = data.Materialize()
	}
	return nil
}

// begin sends one request to a method of any kind. On the wire, a unary call is a stream with one message in each direction.
func begin(ctx context.Context, connection *grpc.ClientConn, path string, request any) (grpc.ClientStream, error) {
	kind := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	stream, err := connection.NewStream(ctx, kind, path, grpc.ForceCodecV2(rawCodec{}))
	if err != nil {
		return nil, err
	}
	if err := stream.SendMsg(request); err != nil && err != io.EOF { // After io.EOF, RecvMsg has the error.
		return nil, err
	}
	return stream, stream.CloseSend()
}

// firstResponse makes a call, and cancels it after its first response.
func firstResponse(connection *grpc.ClientConn, path string, request any) (response []byte, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	stream, err := begin(ctx, connection, path, request)
	if err == nil {
		err = stream.RecvMsg(&response)
	}
	return response, err
}
