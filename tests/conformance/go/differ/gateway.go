package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"time"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Without keep-alive, because a connection that is kept may lead to a member that was killed since.
var httpClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}

// gatewayPath returns "" for a method that the JSON gateway lacks.
func gatewayPath(method protoreflect.MethodDescriptor) string {
	return proto.GetExtension(method.Options(), annotations.E_Http).(*annotations.HttpRule).GetPost()
}

// A jsonStream reads the body of a response, which is closed when the context of the request ends.
type jsonStream struct {
	status int
	body   *json.Decoder
	// Each response of a streaming method is in a field "result".
	isWrapped bool
}

func post(ctx context.Context, url, token string, timeout time.Duration, request proto.Message, isWrapped bool) (stream, error) {
	body, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(request)
	if err != nil {
		return nil, err
	}
	call, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if token != "" {
		call.Header.Set([]string{"Authorization", "Grpc-Metadata-Token"}[step.Load()%2], token)
	}
	if timeout > 0 {
		call.Header.Set("Grpc-Timeout", fmt.Sprintf("%du", max(1, timeout.Microseconds())))
	}
	response, err := httpClient.Do(call)
	if err != nil {
		return nil, err
	}
	count("requests over HTTP, at etcd and at RaftKV", 1)
	return &jsonStream{response.StatusCode, json.NewDecoder(response.Body), isWrapped}, nil
}

// RecvMsg accepts only the one JSON value that etcd's gateway writes for a message. So equal messages mean equal JSON, apart from
// white space and the order of fields. An error has the status and the whole JSON value.
func (s *jsonStream) RecvMsg(response any) error {
	var text json.RawMessage
	if err := s.body.Decode(&text); err != nil {
		return fmt.Errorf("status %d: %w", s.status, err)
	}
	var wrapper map[string]json.RawMessage
	if s.status != http.StatusOK || s.isWrapped && (json.Unmarshal(text, &wrapper) != nil || len(wrapper) != 1 || wrapper["result"] == nil) {
		return fmt.Errorf("status %d: %#v", s.status, parsed(text))
	}
	if s.isWrapped {
		text = wrapper["result"]
	}
	message := response.(proto.Message)
	if err := protojson.Unmarshal(text, message); err != nil {
		fail("%v in %.1000s", err, text)
	}
	canonical, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(message)
	if err != nil || !reflect.DeepEqual(parsed(text), parsed(canonical)) {
		fail("a gateway writes\n  %.1000s\ninstead of\n  %.1000s", text, canonical)
	}
	return nil
}

func parsed(text []byte) (value any) {
	if err := json.Unmarshal(text, &value); err != nil {
		return err
	}
	return value
}
