package main

import (
	"cmp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

var stopSignals = []syscall.Signal{syscall.SIGKILL, syscall.SIGKILL, syscall.SIGTERM}

// burst runs many calls at once on one connection, and `meanwhile` beside them. Then etcd gets the calls in the order of their revisions.
func (t *test) burst(meanwhile ...func(called *member)) {
	type call struct {
		request proto.Message
		got     outcome
		changed bool
	}
	m := t.member()
	m.await()
	t.sure = true
	calls := make([]call, pick(t.generator, 8, 40, 150))
	for i := range calls {
		calls[i].request = t.keyCall()
		// The leader holds the calls of a frontend, and may be stopped. The next one does not know the long answer to a write.
		for m == t.frontend && len(meanwhile) > 0 && mayLoseAnswer(calls[i].request) {
			calls[i].request = t.keyCall()
		}
	}
	t.sure = false
	var running sync.WaitGroup
	for i := range calls {
		running.Go(func() { calls[i].got = m.root().ask(calls[i].request) })
	}
	for _, action := range meanwhile {
		action(m)
	}
	running.Wait()
	for i, c := range calls {
		if c.got.err != nil {
			fail("%s refuses %T in a burst: %v", m.Name, c.request, c.got.err)
		}
		if c.got.revision < t.revision {
			fail("%s answers %T with revision %d, after %d was acknowledged", m.Name, c.request, c.got.revision, t.revision)
		}
		calls[i].changed = slices.ContainsFunc(c.got.lines, func(line string) bool {
			return strings.HasSuffix(line, "response_put") || strings.Contains(line, "deleted = ")
		})
		if _, isPut := c.request.(*pb.PutRequest); isPut {
			calls[i].changed = true
		}
	}
	// The call that has made a revision comes before those that have only seen it.
	rank := map[bool]int{true: 0, false: 1}
	slices.SortStableFunc(calls, func(a, b call) int {
		return cmp.Or(cmp.Compare(a.got.revision, b.got.revision), rank[a.changed]-rank[b.changed])
	})
	for _, c := range calls {
		same(m.root(), c.request, t.etcd.root().ask(c.request), c.got)
		t.revision = c.got.revision
	}
	count("calls in bursts", len(calls))
}

// fault restarts all members, or pauses, stops or kills one that is not called. So every call must still get etcd's answer.
func (t *test) fault() {
	t.revive()
	signal := pick(t.generator, stopSignals...)
	delay := time.Duration(t.IntN(30_000)) * time.Microsecond
	leader, stepsDown := -1, pick[int64](t.generator, 0, 20, 200, 1500)
	if t.percent(60) {
		leader = slices.IndexFunc(t.ours, (*member).leads)
	}
	switch roll := t.IntN(10); {
	case roll < 2:
		for _, m := range t.ours {
			m.stop(signal)
		}
		for _, m := range t.ours {
			m.start()
		}
		t.compareAll()
		count("restarts of all members", 1)
	case roll < 4:
		var paused *member
		t.burst(func(called *member) {
			time.Sleep(delay)
			paused = t.victim(called, leader)
			paused.Signal(syscall.SIGSTOP)
		})
		paused.Signal(syscall.SIGCONT)
		// A deposed leader must not answer from its old state.
		t.both(paused.root(), &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, CountOnly: true})
		count("pauses during a burst", 1)
	default:
		t.burst(func(called *member) {
			time.Sleep(delay)
			t.down, t.upStep = t.victim(called, leader), step.Load()+stepsDown
			t.down.stop(signal)
		})
		count("stops and kills during a burst", 1)
	}
}

func (t *test) revive() {
	if m := t.down; m != nil {
		m.start()
		m.await()
		t.down = nil
		t.compareKeys(m)
	}
}

// killOther kills a member that is not called, the leader if possible, unless one is down already.
func (t *test) killOther(called *member) {
	if t.down == nil && *faults {
		t.down, t.upStep = t.victim(called, slices.IndexFunc(t.ours, (*member).leads)), step.Load()+20
		t.down.stop(syscall.SIGKILL)
		count("kills while leases or locks are held", 1)
	}
}

// victim returns the member with the index `leader`, or another one if that is called or -1.
func (t *test) victim(called *member, leader int) *member {
	if leader >= 0 && t.ours[leader] != called {
		count("faults of the leader", 1)
		return t.ours[leader]
	}
	return t.ours[(slices.Index(t.ours, called)+1)%len(t.ours)]
}

// mayLoseAnswer returns whether a request may write, and have a long answer.
func mayLoseAnswer(request proto.Message) bool {
	switch r := request.(type) {
	case *pb.PutRequest:
		return r.PrevKv
	case *pb.DeleteRangeRequest:
		return r.PrevKv
	case *pb.TxnRequest:
		operations := leaves(&pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}})
		return slices.ContainsFunc(operations, func(op *pb.RequestOp) bool { return op.GetRequestRange() == nil })
	}
	return false
}
