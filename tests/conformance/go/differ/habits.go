package main

import (
	"fmt"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/protobuf/proto"
)

const (
	tokenTTL = 4 * time.Second
	// etcd looks for expired tokens once a second.
	tokenExpiryDelay = 2 * time.Second
)

// habits has an etcd and a RaftKV of its own, whose tokens expire soon. Timing decides which revisions its calls create, so only their
// errors are compared.
type habits struct{ *test }

func newHabits(g *generator, etcd, raftkv string) habits {
	ttl := fmt.Sprintf("--auth-token-ttl=%.0f", tokenTTL.Seconds())
	h := habits{&test{generator: g}}
	h.etcd = newCluster("habits-etcd", 1, etcd, ttl, "--unsafe-no-fsync", "--log-level=error")[0]
	h.ours = newCluster("habits-raftkv", 3, raftkv, "etcd", ttl)
	h.frontend = newFrontend(h.ours)
	for _, user := range []string{"root", "busy", "idle"} {
		h.succeed(h.frontend.root(), &pb.AuthUserAddRequest{Name: user, Password: rootPassword})
		h.succeed(h.frontend.root(), &pb.AuthUserGrantRoleRequest{User: user, Role: "root"})
	}
	return h
}

// sameError sends the request to both sides, and returns whether both have served it.
func (h habits) sameError(c caller, timeout time.Duration, request proto.Message) bool {
	var outcomes [2]outcome
	var running sync.WaitGroup
	for i, side := range []caller{c.at(h.etcd), c} {
		running.Go(func() {
			if err := side.askWithin(timeout, request).err; hasExpired(err) {
				outcomes[i].lines = []string{"expired"}
			} else if err != nil {
				outcomes[i].lines = []string{err.Error()}
			}
		})
	}
	running.Wait()
	same(c, request, outcomes[0], outcomes[1])
	return outcomes[0].lines == nil
}

func (h habits) succeed(c caller, request proto.Message) {
	if !h.sameError(c, patience/2, request) {
		fail("both %s and etcd refuse %T", c, request)
	}
}

// caller prefers the frontend, which has the most to do for these habits.
func (h habits) caller() caller {
	c := pick(h.generator, h.frontend, h.member()).root()
	c.json = h.percent(25)
	return c
}

// tryLocks tries a held lock or election again and again with one lease, and then takes it.
func (h habits) tryLocks() {
	c, name := h.caller(), fmt.Appendf(nil, "lock%d", h.Int64())
	holder, waiter, isElection := h.Int64()|1, h.Int64()|1, h.percent(50)
	entry := func(lease int64) proto.Message {
		if isElection {
			return &v3electionpb.CampaignRequest{Name: name, Lease: lease, Value: []byte("value")}
		}
		return &v3lockpb.LockRequest{Name: name, Lease: lease}
	}
	for _, lease := range []int64{holder, waiter} {
		h.succeed(c, &pb.LeaseGrantRequest{ID: lease, TTL: 100_000})
	}
	h.succeed(c, entry(holder))
	for range 15 {
		if h.sameError(c, time.Duration(5+h.IntN(100))*time.Millisecond, entry(waiter)) {
			fail("%s and etcd give a lock to a second client", c)
		}
		count("repeated tries of a held lock", 1)
	}
	h.succeed(c, &pb.LeaseRevokeRequest{ID: holder})
	h.succeed(c, entry(waiter))
	h.succeed(c, &pb.LeaseRevokeRequest{ID: waiter})
}

// logInOnce uses one token for longer than its lifetime, kills the leader, and goes on. Another token is not used, and expires.
func (h habits) logInOnce() {
	busy := h.caller()
	busy.user = "busy"
	idle := busy
	idle.user = "idle"
	logIn := func(c caller) { h.succeed(c, &pb.AuthenticateRequest{Name: c.user, Password: rootPassword}) }
	victim := h.victim(busy.member, slices.IndexFunc(h.ours, (*member).leads))
	h.succeed(busy.root(), &pb.AuthEnableRequest{})
	logIn(idle)
	logIn(busy)
	began, read := time.Now(), &pb.RangeRequest{Key: []byte("k")}
	for used := began; time.Since(began) < 2*tokenTTL; used = time.Now() {
		if time.Since(began) > tokenTTL+tokenExpiryDelay && h.down == nil && *faults {
			h.down = victim
			victim.stop(pick(h.generator, stopSignals...))
		}
		time.Sleep(tokenTTL / 20)
		for _, side := range []caller{busy.at(h.etcd), busy} {
			if _, err := side.call(read); err != nil && time.Since(used) > tokenTTL*3/4 {
				end(2, "the machine is too busy: a token of %v was not used for %v", tokenTTL, time.Since(used))
			} else if err != nil {
				fail("%s refuses a token that is in use, %v after the login: %v", side, time.Since(began), err)
			}
		}
	}
	if h.sameError(idle, patience/2, read) {
		fail("%s and etcd accept a token that was not used", idle)
	}
	h.succeed(busy, &pb.AuthDisableRequest{})
	h.etcd.tokens.Clear()
	h.frontend.tokens.Clear()
	if h.down != nil {
		h.down.start()
		h.down.await()
		h.down = nil
	}
	count("tokens that outlived their lifetime by use, while another expired", 1)
}
