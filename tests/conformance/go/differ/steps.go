package main

import (
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

type test struct {
	*generator
	etcd, frontend *member
	ours           []*member
	watchers       []*watcher
	habits         habits
	// The member that is down, and the step at which it starts again.
	down   *member
	upStep int64

	authEnabled bool
	// How often authentication was enabled.
	enablings uint64
	passwords map[string]string
}

func newTest(etcd, raftkv string) *test {
	t := &test{generator: newGenerator(*seed), passwords: map[string]string{}}
	t.etcd = newCluster("etcd", 1, etcd, "--unsafe-no-fsync", "--quota-backend-bytes=8000000000", "--auth-token-ttl=86400", "--log-level=error")[0]
	t.ours = newCluster("raftkv", 3, raftkv, "etcd")
	t.frontend = newFrontend(t.ours)
	t.habits = newHabits(t.generator, etcd, raftkv)
	go keepJournal(t.etcd)
	for n := range 8 {
		t.watchers = append(t.watchers, t.startWatcher(n))
	}
	return t
}

func (t *test) startWatcher(n int) *watcher {
	return startWatcher(t.generator, append(slices.Clone(t.ours), t.frontend), n < 2)
}

// begin takes each rare step once, so that a short run has them all, and compares the hash while nothing is compacted.
func (t *test) begin() {
	for range 200 {
		t.both(t.caller(), pick(t.generator, t.leaseCall, t.keyCall, t.keyCall, t.keyCall)())
	}
	t.contend()
	t.expiry()
	t.users()
	t.hurry()
	t.habits.tryLocks()
	t.habits.logInOnce()
	t.revive()
	t.compareAll()
}

func (t *test) step() {
	if step.Load() >= t.upStep {
		t.revive()
	}
	switch roll := t.IntN(1000); {
	case roll < 4:
		t.compact()
	case roll < 10:
		t.burst()
	case roll < 20:
		t.replay(t.caller(), t.watch())
	case roll < 23:
		n := t.IntN(len(t.watchers))
		t.watchers[n].stop()
		t.watchers[n] = t.startWatcher(n)
	case roll < 26 && *faults:
		t.fault()
	case roll == 26:
		t.expiry()
	case roll < 31:
		t.contend()
	case roll < 36:
		t.users()
	case roll < 44:
		t.hurry()
	case roll < 46:
		t.habits.tryLocks()
	case roll == 46 && t.percent(70):
		t.habits.logInOnce()
	case roll < 100:
		t.both(t.caller(), t.leaseCall())
	default:
		t.both(t.caller(), t.keyCall())
	}
}

func (t *test) finish() {
	t.revive()
	t.compareAll()
	for _, w := range t.watchers {
		w.finish(t.revision)
	}
}

// member returns one that runs, or the frontend.
func (t *test) member() *member {
	if m := pick(t.generator, t.ours...); m != t.down && t.percent(80) {
		return m
	}
	return t.frontend
}

func (t *test) caller() caller {
	c := t.member().root()
	c.json = t.percent(15)
	return c
}

// both sends the request to RaftKV and to etcd, and returns the outcome, which must be the same.
func (t *test) both(c caller, request proto.Message) outcome {
	if isLocal(request) {
		c.await()
	}
	got := make(chan outcome)
	go func() { got <- c.ask(request) }()
	want := t.answerOfEtcd(c, request)
	same(c, request, want, <-got)
	t.revision = max(t.revision, want.revision)
	count("calls", 1)
	if want.err != nil {
		count("calls that both refused", 1)
	}
	return want
}

// answerOfEtcd returns what RaftKV must answer to the caller.
func (t *test) answerOfEtcd(c caller, request proto.Message) outcome {
	want := c.at(t.etcd).ask(request)
	if r, ok := request.(streamed); ok && want.err == nil && r.SortTarget != pb.RangeRequest_KEY {
		// A bug of etcd sorts each chunk by itself.
		return c.at(t.etcd).ask(r.RangeRequest)
	}
	if status, ok := want.response.(*pb.AuthStatusResponse); ok {
		// A documented difference: AuthEnable counts as a change, so that the newest users file also says whether users are needed.
		status.AuthRevision += t.enablings
		return outcomeOf(request, status, nil)
	}
	return want
}

// isLocal returns whether a member may answer from an old state.
func isLocal(request proto.Message) bool {
	switch r := request.(type) {
	case streamed:
		return r.Serializable
	case *pb.RangeRequest:
		return r.Serializable
	case *pb.TxnRequest:
		return !slices.ContainsFunc(slices.Concat(r.Success, r.Failure), func(op *pb.RequestOp) bool { return !op.GetRequestRange().GetSerializable() })
	case *pb.LeaseLeasesRequest:
		return true
	}
	return false
}

func (t *test) compact() {
	request := &pb.CompactionRequest{Revision: t.anyRevision(), Physical: t.percent(20)}
	if t.compacted == 0 {
		// A bug of etcd accepts a first compaction to revision 0 or below.
		request.Revision = max(1, request.Revision)
	}
	awaitJournal(t.revision)
	if request.Revision <= t.revision {
		journal.compacted.Store(max(t.compacted, request.Revision))
	}
	if t.both(t.caller(), request).err == nil {
		t.compacted = request.Revision
		count("compactions", 1)
		// Freeing and collecting have just begun.
		if t.percent(50) {
			t.burst()
		}
	}
}

func (t *test) replay(c caller, w *pb.WatchCreateRequest) {
	events := len(expected(w, w.StartRevision, t.revision))
	if t.compacted > 1 && t.percent(10) {
		w.StartRevision, events = t.compacted-1, 1
	}
	c.await()
	same(c, w, replay(c.at(t.etcd), w, events), replay(c, w, events))
	count("watches from old revisions", 1)
}

func (t *test) compareKeys(m *member) {
	for _, revision := range []int64{0, max(1, t.compacted)} {
		t.both(m.root(), &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: revision})
	}
}

// compareAll compares the keys and the hash of each member. etcd's hash covers the position of a change in its transaction, which
// RaftKV no longer knows after a compaction. From then on the members are compared with each other.
func (t *test) compareAll() {
	request, judge := &pb.HashKVRequest{Revision: t.revision}, t.etcd
	if t.compacted > 0 {
		judge = t.ours[0]
	}
	if t.compacted == t.revision {
		// Only members that have not restarted still have the hash from before the compaction.
		request.Revision = 0
	}
	judge.await()
	want := judge.root().ask(request)
	for _, m := range t.ours {
		m.await()
		t.compareKeys(m)
		same(m.root(), request, want, m.root().ask(request))
	}
}
