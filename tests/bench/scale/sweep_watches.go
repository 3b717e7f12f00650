package main

import (
	"bufio"
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

var watchGroups = []sweepGroup{
	{name: "watch", unit: "watches", sizes: []int{1, 200}, cases: watchCases},
	{name: "events", unit: "events", sizes: []int{10, 1000}, cases: eventCases},
}

type watchStream struct{ grpc.ClientStream }

func creation(r *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}
}

// watch returns a new stream when all its watches are created.
func (s *subject) watch(count int, request func(i int) *pb.WatchCreateRequest) watchStream {
	stream := watchStream{s.open("Watch/Watch", creation(request(0)))}
	stream.created()
	for i := 1; i < count; i++ {
		must(0, stream.SendMsg(creation(request(i))))
	}
	stream.skip(count - 1)
	return stream
}

func (w watchStream) next() *pb.WatchResponse {
	var response pb.WatchResponse
	must(0, w.RecvMsg(&response))
	return &response
}

func (w watchStream) created() (id int64) {
	response := w.next()
	if !response.Created || response.Canceled {
		panic(fmt.Sprint("the watch was not created: ", response))
	}
	return response.WatchId
}

func (w watchStream) skip(responses int) {
	for range responses {
		must(0, w.RecvMsg(nil))
	}
}

func (w watchStream) await(events int) {
	for events > 0 {
		events -= len(w.next().Events)
	}
}

// during creates a watch, awaits its events, and cancels it.
func (w watchStream) during(r *pb.WatchCreateRequest, events int) {
	must(0, w.SendMsg(creation(r)))
	cancel := &pb.WatchCancelRequest{WatchId: w.created()}
	w.await(events)
	must(0, w.SendMsg(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: cancel}}))
	for !w.next().Canceled {
	}
}

func idleKey(i int) *pb.WatchCreateRequest { return &pb.WatchCreateRequest{Key: keyIn("/idle/", i)} }

func idleRange(i int) *pb.WatchCreateRequest {
	return &pb.WatchCreateRequest{Key: keyIn("/idle/", i), RangeEnd: endOf(string(keyIn("/idle/", i))), ProgressNotify: true}
}

func always(r *pb.WatchCreateRequest) func(int) *pb.WatchCreateRequest {
	return func(int) *pb.WatchCreateRequest { return r }
}

func watchingValue(name string, withPrevious bool) sweepCase {
	return sweepCase{name, func(s *subject) work {
		stream := s.watch(1, always(&pb.WatchCreateRequest{Key: oneKey, PrevKv: withPrevious}))
		return work{isSerial: true, call: func(i int) { s.put(oneKey, randomBytes(i, s.size)); stream.skip(1) }}
	}}
}

// putBeside measures a put for which the watches get no event.
func putBeside(name string, request func(i int) *pb.WatchCreateRequest) sweepCase {
	return sweepCase{name, func(s *subject) work {
		s.watch(s.size, request)
		return s.same("KV/Put", &pb.PutRequest{Key: oneKey, Value: randomBytes(0, smallValue)})
	}}
}

// putTo measures a put for which each watch gets an event.
func putTo(name string, request func(i int) *pb.WatchCreateRequest) sweepCase {
	return sweepCase{name, func(s *subject) work {
		stream := s.watch(s.size, request)
		return work{isSerial: true, call: func(i int) { s.put(oneKey, randomBytes(i, smallValue)); stream.skip(s.size) }}
	}}
}

func creatingBeside(name string, request func(i int) *pb.WatchCreateRequest) sweepCase {
	return sweepCase{name, func(s *subject) work {
		stream := s.watch(s.size, request)
		return work{isSerial: true, call: func(i int) { stream.during(request(s.size+i), 0) }}
	}}
}

var watchCases = []sweepCase{
	creatingBeside("create-and-cancel", idleKey),
	creatingBeside("create-and-cancel-range", idleRange),
	{"open-and-close-stream", func(s *subject) work {
		return work{call: func(int) { s.briefly(func(s *subject) { s.watch(s.size, idleRange) }) }}
	}},
	{"progress", func(s *subject) work {
		stream := s.watch(s.size, idleKey)
		request := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
		return work{isSerial: true, call: func(int) { must(0, stream.SendMsg(request)); stream.skip(1) }}
	}},
	putBeside("put-beside-keys", idleKey),
	putBeside("put-beside-ranges", idleRange),
	putBeside("put-filtered", always(&pb.WatchCreateRequest{Key: oneKey, Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT}})),
	putTo("put-to-all", always(&pb.WatchCreateRequest{Key: oneKey})),
	putTo("put-to-all-prev-kv", always(&pb.WatchCreateRequest{Key: oneKey, PrevKv: true})),
	putTo("put-to-different-ranges", func(i int) *pb.WatchCreateRequest {
		return &pb.WatchCreateRequest{Key: oneKey, RangeEnd: keyIn("/p", i)}
	}),
	{"put-to-streams", func(s *subject) work {
		streams := listOf(1+s.size/4, func(int) watchStream { return s.watch(1, always(&pb.WatchCreateRequest{Key: oneKey})) })
		return work{isSerial: true, call: func(i int) {
			s.put(oneKey, randomBytes(i, smallValue))
			for _, stream := range streams {
				stream.skip(1)
			}
		}}
	}},
}

func watchOfListed() *pb.WatchCreateRequest {
	return &pb.WatchCreateRequest{Key: []byte(listed), RangeEnd: endOf(listed)}
}

// live measures puts and a delete of their range, with the events.
func live(name string, eventsOfKey int, set func(r *pb.WatchCreateRequest)) sweepCase {
	return sweepCase{name, func(s *subject) work {
		r := watchOfListed()
		set(r)
		s.deleteFolder(listed, false)
		stream := s.watch(1, always(r))
		return work{isSerial: true, call: func(int) {
			s.putKeys(listed, 0, s.size, 0)
			s.deleteFolder(listed, false)
			stream.await(eventsOfKey * s.size)
		}}
	}}
}

// replaying measures a watch that starts in the past.
func replaying(name string, events func(s *subject, r *pb.WatchCreateRequest) int) sweepCase {
	return sweepCase{name, func(s *subject) work {
		s.putKeys(listed, 0, s.size, 0)
		r := watchOfListed()
		r.StartRevision = s.currentRevision() + 1
		s.putKeys(listed, 0, s.size, 0)
		count := events(s, r)
		return work{call: func(int) { s.briefly(func(s *subject) { s.watch(1, always(r)).await(count) }) }}
	}}
}

var eventCases = []sweepCase{
	live("live", 2, func(*pb.WatchCreateRequest) {}),
	live("live-prev-kv-fragments", 2, func(r *pb.WatchCreateRequest) { r.PrevKv, r.Fragment = true, true }),
	live("live-no-deletes", 1, func(r *pb.WatchCreateRequest) { r.Filters = append(r.Filters, pb.WatchCreateRequest_NODELETE) }),
	{"live-json", func(s *subject) work {
		body := fmt.Sprintf(`{"create_request":{"key":%q,"range_end":%q}}`, base64Of(listed), base64Of(endOf(listed)))
		lines := bufio.NewReader(s.openHTTP("/v3/watch", body))
		must(lines.ReadString('\n'))
		return work{isSerial: true, call: func(int) {
			s.putKeys(listed, 0, s.size, 0)
			for seen := 0; seen < s.size; {
				seen += strings.Count(must(lines.ReadString('\n')), `"kv"`)
			}
		}}
	}},
	replaying("replay", func(s *subject, _ *pb.WatchCreateRequest) int { return s.size }),
	replaying("replay-prev-kv", func(s *subject, r *pb.WatchCreateRequest) int { r.PrevKv = true; return s.size }),
	replaying("replay-one-key", func(s *subject, r *pb.WatchCreateRequest) int {
		r.Key, r.RangeEnd = keyIn(listed, s.size-1), nil
		return 1
	}),
}
