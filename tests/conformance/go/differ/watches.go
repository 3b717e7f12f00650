package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

type event struct {
	revision     int64
	isDeletion   bool
	key          []byte
	text, former string
}

func eventOf(e *mvccpb.Event) event {
	return event{e.Kv.ModRevision, e.Type == mvccpb.Event_DELETE, e.Kv.Key, e.Type.String() + " " + textOf(e.Kv), textOf(e.PrevKv)}
}

// The journal has every event that etcd has sent to one watch of all keys. Lasting watches at RaftKV are compared with it.
var journal struct {
	sync.Mutex
	events []event
	// All events up to this revision are there.
	revision atomic.Int64
	// RaftKV may have been compacted up to here.
	compacted atomic.Int64
}

func creation(w *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: w}}
}

// receive joins fragments.
func receive(s stream) (*pb.WatchResponse, error) {
	var events []*mvccpb.Event
	for {
		response := &pb.WatchResponse{}
		if err := s.RecvMsg(response); err != nil {
			return nil, err
		}
		if events = append(events, response.Events...); !response.Fragment {
			response.Events = events
			return response, nil
		}
	}
}

var progressRequest = &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}

func keepJournal(etcd *member) {
	journal.revision.Store(1)
	stream, err := etcd.root().open(context.Background(),
		creation(&pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, PrevKv: true, StartRevision: 2}))
	for err == nil {
		var response *pb.WatchResponse
		if response, err = receive(stream); err == nil && len(response.Events) > 0 {
			journal.Lock()
			for _, e := range response.Events {
				journal.events = append(journal.events, eventOf(e))
			}
			journal.Unlock()
			journal.revision.Store(response.Events[len(response.Events)-1].Kv.ModRevision)
		}
	}
	end(2, "the watch at etcd has ended: %v", err)
}

func awaitJournal(revision int64) {
	eventually(fmt.Sprint("etcd's watch does not reach RaftKV's revision ", revision), func() bool { return journal.revision.Load() >= revision })
}

// expected returns what a watch must get of these revisions.
func expected(w *pb.WatchCreateRequest, first, last int64) (wanted []event) {
	awaitJournal(last)
	journal.Lock()
	events := journal.events
	journal.Unlock()
	for _, e := range events[sort.Search(len(events), func(i int) bool { return events[i].revision >= first }):] {
		if e.revision > last {
			break
		}
		filter := pb.WatchCreateRequest_NOPUT
		if e.isDeletion {
			filter = pb.WatchCreateRequest_NODELETE
		}
		if inRange(e.key, w.Key, w.RangeEnd) && !slices.Contains(w.Filters, filter) {
			if !w.PrevKv {
				e.former = ""
			}
			wanted = append(wanted, e)
		}
	}
	return wanted
}

// replay returns what a new watch gets of the history. It reads `count` events, and then up to a progress notice, which finds surplus ones.
// Over HTTP it cannot ask for that notice.
func replay(c caller, w *pb.WatchCreateRequest, count int) (got outcome) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	stream, err := c.open(ctx, creation(w))
	for asks := false; err == nil; {
		var response *pb.WatchResponse
		if response, err = receive(stream); err != nil {
			break
		}
		for _, e := range response.Events {
			each := eventOf(e)
			got.lines = append(got.lines, each.text+" after "+each.former)
		}
		count -= len(response.Events)
		if response.Canceled {
			return outcome{lines: append(got.lines, fmt.Sprint("canceled ", response.CompactRevision, response.CancelReason))}
		} else if response.Created {
			got.lines = append(got.lines, fmt.Sprint("created ", response.Header.Revision))
		} else if len(response.Events) == 0 {
			return outcome{lines: append(got.lines, fmt.Sprint("progress ", response.Header.Revision))}
		}
		if count <= 0 && c.json {
			return got
		} else if count <= 0 && !asks {
			asks = true
			go askProgress(ctx, stream, 20*time.Millisecond)
		}
	}
	return outcome{lines: append(got.lines, err.Error())}
}

func askProgress(ctx context.Context, s stream, pause time.Duration) {
	for ctx.Err() == nil && s.(grpc.ClientStream).SendMsg(progressRequest) == nil {
		time.Sleep(pause)
	}
}

// A watcher follows RaftKV for long, from member to member. A slow one has a connection with small windows, and pauses.
type watcher struct {
	request *pb.WatchCreateRequest
	isSlow  atomic.Bool
	// The first revision that it has not got.
	next atomic.Int64
	stop context.CancelFunc
}

func startWatcher(g *generator, members []*member, ofAllKeys bool) *watcher {
	ctx, stop := context.WithCancel(context.Background())
	w := &watcher{request: g.watch(), stop: stop}
	if ofAllKeys {
		w.request.Key, w.request.RangeEnd = []byte{0}, []byte{0}
	}
	w.next.Store(w.request.StartRevision)
	w.isSlow.Store(g.percent(35))
	random := rand.New(rand.NewPCG(g.Uint64(), 2))
	go func() {
		for ctx.Err() == nil {
			if m := members[random.IntN(len(members))]; m.IsStarted() {
				w.follow(ctx, m, random)
			}
			time.Sleep(10 * time.Millisecond)
		}
	}()
	return w
}

func (w *watcher) follow(ctx context.Context, m *member, random *rand.Rand) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(1+random.IntN(20))*time.Second)
	defer cancel()
	c, switches := m.root(), authSwitches.Load()
	if w.isSlow.Load() {
		client := m.dial(grpc.WithInitialWindowSize(1<<16), grpc.WithInitialConnWindowSize(1<<16))
		defer client.Close()
		c.conn = client.ActiveConnection()
	}
	request := proto.CloneOf(w.request)
	request.StartRevision = w.next.Load()
	stream, err := c.open(ctx, creation(request))
	if err != nil {
		return
	}
	go askProgress(ctx, stream, 200*time.Millisecond)
	for {
		response, err := receive(stream)
		if err != nil {
			return
		}
		next := w.next.Load()
		wrong := func(format string, args ...any) {
			fail("a watch at %s that needs revision %d: %s\n  %s", m.Name, next, fmt.Sprintf(format, args...),
				excerpt(linesOf(request.ProtoReflect(), "", nil), 0, 20))
		}
		if response.Canceled && response.CompactRevision == 0 && (switches%2 == 1 || switches != authSwitches.Load()) {
			// Authentication was enabled, and the watch has no valid token.
			return
		}
		if response.Canceled {
			if response.CompactRevision <= next || response.CompactRevision > journal.compacted.Load() {
				wrong("canceled with compact revision %d %q", response.CompactRevision, response.CancelReason)
			}
			count("watches ended by a compaction", 1)
			w.next.Store(response.CompactRevision)
			return
		}
		if response.Created {
			continue
		}
		last := response.Header.Revision
		if n := len(response.Events); n > 0 {
			last = response.Events[n-1].Kv.ModRevision
		}
		if last < next-1 {
			wrong("goes back to revision %d", last)
		}
		wanted := expected(request, next, last)
		if len(wanted) != len(response.Events) {
			wrong("%d events up to revision %d, instead of %d", len(response.Events), last, len(wanted))
		}
		for i, want := range wanted {
			got := eventOf(response.Events[i])
			mayLackFormer := got.former == "" && got.revision <= journal.compacted.Load()
			if got.text != want.text || got.former != want.former && !mayLackFormer {
				wrong("\netcd: %s after %s\nRaftKV: %s after %s", want.text, want.former, got.text, got.former)
			}
		}
		count("events of lasting watches", len(wanted))
		w.next.Store(last + 1)
		if w.isSlow.Load() && random.IntN(20) == 0 {
			time.Sleep(time.Duration(random.IntN(3000)) * time.Millisecond)
		}
	}
}

func (w *watcher) finish(revision int64) {
	w.isSlow.Store(false)
	eventually(fmt.Sprint("a watch does not reach revision ", revision), func() bool { return w.next.Load() > revision })
	w.stop()
}
