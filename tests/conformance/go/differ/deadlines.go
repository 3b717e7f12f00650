package main

import (
	"context"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// A healthy cluster serves some calls within this time, even on a busy machine.
const shortDeadline = 10 * time.Millisecond

// hurry sends calls with short deadlines. They change nothing, so each must get etcd's answer, or expire.
func (t *test) hurry() {
	c, absent := t.caller(), []byte("never written")
	request := pick[proto.Message](t.generator, &pb.RangeRequest{Key: absent}, &pb.DeleteRangeRequest{Key: absent},
		streamed{&pb.RangeRequest{Key: absent}}, &pb.LeaseTimeToLiveRequest{ID: 2})
	want := t.both(c, request)
	isServed := func(timeout time.Duration) bool {
		began := time.Now()
		got := c.askWithin(timeout, request)
		if !hasExpired(got.err) {
			same(c, request, want, got)
			count("calls with short deadlines that were served", 1)
			return true
		}
		// A write that has reached no leader is given up a tenth earlier.
		if took := time.Since(began); took < timeout*9/10-time.Millisecond {
			fail("%s lets %T expire after %v instead of %v", c, request, took, timeout)
		}
		count("calls with short deadlines that expired", 1)
		return false
	}
	for range 10 {
		isServed(time.Duration(1 + t.Int64N(int64(pick(t.generator, time.Millisecond, shortDeadline, 5*shortDeadline)))))
	}
	eventually(c.String()+" serves no call with a short deadline", func() bool { return isServed(shortDeadline) })
}

// askWithin tells the server the timeout. A gRPC client also gives up by itself, and a JSON client waits for the answer.
func (c caller) askWithin(timeout time.Duration, request proto.Message) outcome {
	if c.json && gatewayPath(methodOf(request)) != "" {
		c.jsonTimeout = timeout
		return c.ask(request)
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	response, err := c.callUntil(ctx, request)
	return outcomeOf(request, response, err)
}

func hasExpired(err error) bool {
	return err != nil && (status.Code(err) == codes.DeadlineExceeded || strings.HasPrefix(err.Error(), "status 504:"))
}
