package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/protobuf/proto"
)

// A queue has the clients of one lock or election, at etcd and at RaftKV. The first one has its turn.
type queue struct {
	*test
	c          caller
	name       []byte
	isElection bool
	places     []*place
}

// A place is a call of Lock or Campaign at both sides.
type place struct {
	request proto.Message
	leader  *v3electionpb.LeaderKey
	giveUp  context.CancelFunc
	// Of etcd, and of RaftKV.
	outcomes [2]chan outcome
}

// contend lets clients enter a new queue, and leave it in every way, until it is empty again.
func (t *test) contend() {
	q := &queue{test: t, c: t.caller(), isElection: t.percent(50)}
	q.name = fmt.Appendf(nil, "%s%d", pick(t.generator, "/lock", "/registry/pods/lock", "\xff\x00"), step.Load())
	q.both(q.c, q.entry(t.Int64()|1))
	for n := 0; n < 16 || len(q.places) > 0; n++ {
		switch roll := t.IntN(100); {
		case n < 16 && (roll < 40 || len(q.places) == 0):
			q.enter()
		case roll < 42:
			t.killOther(q.c.member)
		case roll < 65 && q.isElection:
			q.proclaim()
		default:
			q.leave(pick(t.generator, 0, t.IntN(len(q.places))))
		}
		q.both(q.c, &v3electionpb.LeaderRequest{Name: q.name})
		for _, p := range q.places[min(1, len(q.places)):] {
			if len(p.outcomes[1]) > 0 {
				fail("%s answers a client whose turn it is not: %v", q.c, (<-p.outcomes[1]).lines)
			}
		}
	}
}

func (q *queue) entry(lease int64) proto.Message {
	if q.isElection {
		return &v3electionpb.CampaignRequest{Name: q.name, Lease: lease, Value: q.text()}
	}
	return &v3lockpb.LockRequest{Name: q.name, Lease: lease}
}

func (q *queue) text() []byte { return q.noise[:q.IntN(20)] }

func (q *queue) enter() {
	lease := pick[int64](q.generator, 1, 1, -1) * (q.Int64() | 1)
	q.both(q.c, &pb.LeaseGrantRequest{ID: lease, TTL: 100_000})
	ctx, giveUp := context.WithCancel(context.Background())
	p := &place{request: q.entry(lease), giveUp: giveUp}
	p.leader = &v3electionpb.LeaderKey{Name: q.name, Key: fmt.Appendf(nil, "%s/%x", q.name, lease), Lease: lease, Rev: q.revision + 1}
	for i, side := range []caller{q.c.at(q.etcd), q.c} {
		p.outcomes[i] = make(chan outcome, 1)
		go func() {
			response, err := side.callUntil(ctx, p.request)
			p.outcomes[i] <- outcomeOf(p.request, response, err)
		}()
	}
	q.awaitKey(p, 1)
	if q.places = append(q.places, p); len(q.places) == 1 {
		q.awaitTurn(p)
	}
}

// leave ends the turn or the wait of a client.
func (q *queue) leave(n int) {
	p := q.places[n]
	q.places = slices.Delete(q.places, n, n+1)
	revoke := &pb.LeaseRevokeRequest{ID: p.leader.Lease}
	if n == 0 {
		q.both(q.c, pick[proto.Message](q.generator, &v3lockpb.UnlockRequest{Key: p.leader.Key}, &v3electionpb.ResignRequest{Leader: p.leader}, revoke))
		if len(q.places) > 0 {
			q.awaitTurn(q.places[0])
		}
	} else if !q.authEnabled && q.percent(60) {
		// With authentication, a bug of etcd keeps the key: it deletes it without the client's token.
		p.giveUp()
		q.awaitKey(p, 0)
		count("clients that gave up waiting", 1)
	}
	q.both(q.c, revoke)
	// etcd notices a lost lease only at the client's turn, and a bug then makes it the leader of an election. So there is nothing to compare.
	if n > 0 && q.await(p.outcomes[1]).err == nil {
		fail("%s gives the turn to a client that has left", q.c)
	}
	p.giveUp()
}

// proclaim changes the value of a client, while Observe runs. Some requests name no leader, or one of another revision.
func (q *queue) proclaim() {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	request := observing{&v3electionpb.LeaderRequest{Name: q.name}}
	var observers [2]stream
	for i, side := range []caller{q.c.at(q.etcd), q.c} {
		var err error
		if observers[i], err = side.open(ctx, request); err != nil {
			fail("%s refuses Observe: %v", side, err)
		}
	}
	observe := func() {
		var seen [2]outcome
		for i, s := range observers {
			response := &v3electionpb.LeaderResponse{}
			seen[i] = outcomeOf(request, response, s.RecvMsg(response))
		}
		same(q.c, request, seen[0], seen[1])
	}
	observe()
	leader := q.places[0].leader
	former := &v3electionpb.LeaderKey{Name: q.name, Key: leader.Key, Lease: leader.Lease, Rev: leader.Rev - 1}
	q.both(q.c, &v3electionpb.ResignRequest{Leader: pick(q.generator, former, nil)})
	if q.both(q.c, &v3electionpb.ProclaimRequest{Leader: pick(q.generator, leader, leader, leader, former, nil), Value: q.text()}).err == nil {
		observe()
		count("observed proclamations", 1)
	}
}

// awaitKey returns when both sides have the key of the place `count` times.
func (q *queue) awaitKey(p *place, count int64) {
	request := &pb.RangeRequest{Key: p.leader.Key}
	for _, side := range []caller{q.c.at(q.etcd), q.c} {
		eventually(fmt.Sprintf("%s does not have the key %q %d times", side, request.Key, count), func() bool {
			response, err := side.call(request)
			return err == nil && response.(*pb.RangeResponse).Count == count
		})
	}
	q.both(q.c, request)
}

func (q *queue) awaitTurn(p *place) {
	want, got := q.await(p.outcomes[0]), q.await(p.outcomes[1])
	// A frontend calls again at a new leader. Like a client of etcd that does so, it gets the revision of the last attempt.
	if r, ok := want.response.(*v3electionpb.CampaignResponse); ok && q.c.member == q.frontend {
		r.Header.Revision = min(max(got.revision, want.revision), q.revision)
		want = outcomeOf(p.request, r, nil)
	}
	same(q.c, p.request, want, got)
	count("turns at locks and elections", 1)
}

func (q *queue) await(answer chan outcome) (got outcome) {
	select {
	case got = <-answer:
	case <-time.After(patience):
		fail("a client of the queue %q gets no answer from %s or etcd", q.name, q.c)
	}
	return got
}
