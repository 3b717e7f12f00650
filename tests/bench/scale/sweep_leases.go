package main

import (
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

var leaseGroups = []sweepGroup{
	{name: "lease", unit: "leases", sizes: []int{10, 1000}, grow: growLeases, cases: leaseCases},
	{name: "lock", unit: "clients", sizes: []int{2, 20}, cases: lockCases},
}

const leaseSeconds, firstLease = 3600, 1 << 40

// growLeases also attaches as many keys to the first lease.
func growLeases(s *subject, from, size int) {
	inParallel(64, from, size, func(i int) {
		s.send("Lease/LeaseGrant", &pb.LeaseGrantRequest{ID: firstLease + int64(i), TTL: leaseSeconds})
	})
	s.putKeys(listed, from, size, firstLease)
}

func (s *subject) grant() int64 {
	var lease pb.LeaseGrantResponse
	s.ask("Lease/LeaseGrant", &pb.LeaseGrantRequest{TTL: leaseSeconds}, &lease)
	return lease.ID
}

func leaseOf(call int) int64 { return int64(call) + 1 }

func (s *subject) grantAs(call int) int64 {
	s.send("Lease/LeaseGrant", &pb.LeaseGrantRequest{ID: leaseOf(call), TTL: leaseSeconds})
	return leaseOf(call)
}

var leaseCases = []sweepCase{
	fixed("list", "Lease/LeaseLeases", &pb.LeaseLeasesRequest{}),
	fixed("time-to-live", "Lease/LeaseTimeToLive", &pb.LeaseTimeToLiveRequest{ID: firstLease}),
	fixed("time-to-live-keys", "Lease/LeaseTimeToLive", &pb.LeaseTimeToLiveRequest{ID: firstLease, Keys: true}),
	fixed("put", "KV/Put", &pb.PutRequest{Key: keyIn(listed, 0), Lease: firstLease}),
	{"keep-alive-once", func(s *subject) work {
		return work{call: func(i int) {
			s.drain("Lease/LeaseKeepAlive", &pb.LeaseKeepAliveRequest{ID: firstLease + int64(i%s.size)})
		}}
	}},
	{"keep-alive", func(s *subject) work {
		stream := s.open("Lease/LeaseKeepAlive", &pb.LeaseKeepAliveRequest{ID: firstLease})
		must(0, stream.RecvMsg(nil))
		return work{isSerial: true, call: func(i int) {
			must(0, stream.SendMsg(&pb.LeaseKeepAliveRequest{ID: firstLease + int64(i%s.size)}))
			must(0, stream.RecvMsg(nil))
		}}
	}},
	{"keep-alive-all", func(s *subject) work {
		stream := s.open("Lease/LeaseKeepAlive", &pb.LeaseKeepAliveRequest{ID: firstLease})
		must(0, stream.RecvMsg(nil))
		// Clients pause between their rounds. Without a pause, only RaftKV would idle, because it gathers renewals for up to 25 ms.
		return work{isSerial: true, maxCalls: 20, call: func(int) {
			time.Sleep(30 * time.Millisecond)
			must(0, atOnce(2, func(side int) {
				for i := range s.size {
					if side == 0 {
						must(0, stream.SendMsg(&pb.LeaseKeepAliveRequest{ID: firstLease + int64(i)}))
					} else {
						must(0, stream.RecvMsg(nil))
					}
				}
			}))
		}}
	}},
	{"grant-and-revoke", func(s *subject) work {
		return work{call: func(int) { s.send("Lease/LeaseRevoke", &pb.LeaseRevokeRequest{ID: s.grant()}) }}
	}},
	{"json-list", func(s *subject) work { return s.sameHTTP("/v3/lease/leases", "{}") }},
	{"json-keep-alive", func(s *subject) work {
		return s.sameHTTP("/v3/lease/keepalive", fmt.Sprintf(`{"ID":"%d"}`, firstLease))
	}},
	{"metrics", func(s *subject) work { return s.sameHTTP("/metrics", "") }},
}

const lockService, electionService = "v3lockpb.Lock/", "v3electionpb.Election/"

func (s *subject) lockKey(name []byte, lease int64) []byte {
	var answer []byte
	s.ask(lockService+"Lock", fields(name, lease), &answer)
	return afterHeader(answer)
}

// campaign returns the encoded LeaderKey.
func (s *subject) campaign(name []byte, lease int64) []byte {
	var answer []byte
	s.ask(electionService+"Campaign", fields(name, lease, []byte("candidate")), &answer)
	return afterHeader(answer)
}

// newName returns a name that no earlier case has used.
func (s *subject) newName() []byte {
	return fmt.Append(nil, "/names/", s.currentRevision(), "-", s.calls)
}

// contending measures a turn of each client.
func contending(name string, turn func(s *subject, name []byte, client int, lease int64)) sweepCase {
	return sweepCase{name, func(s *subject) work {
		name, leases := s.newName(), listOf(s.size, func(int) int64 { return s.grant() })
		return work{isSerial: true, call: func(int) {
			inParallel(s.size, 0, s.size, func(client int) { turn(s, name, client, leases[client]) })
		}}
	}}
}

// elected returns when an election has a leader, and the other clients wait as candidates.
func (s *subject) elected() (name, leader []byte) {
	name = s.newName()
	leader = s.campaign(name, s.grant())
	for range s.size - 1 {
		must(0, s.open(electionService+"Campaign", fields(name, s.grant(), []byte("candidate"))).CloseSend())
	}
	candidates := &pb.RangeRequest{Key: fmt.Appendf(nil, "%s/", name), RangeEnd: fmt.Appendf(nil, "%s0", name), CountOnly: true}
	for answer := new(pb.RangeResponse); answer.Count < int64(s.size); time.Sleep(10 * time.Millisecond) {
		s.ask("KV/Range", candidates, answer)
	}
	return name, leader
}

var lockCases = []sweepCase{
	contending("own-locks", func(s *subject, name []byte, client int, lease int64) {
		s.send(lockService+"Unlock", fields(s.lockKey(keyIn(string(name), client), lease)))
	}),
	contending("one-lock", func(s *subject, name []byte, _ int, lease int64) {
		s.send(lockService+"Unlock", fields(s.lockKey(name, lease)))
	}),
	contending("campaign-and-resign", func(s *subject, name []byte, _ int, lease int64) {
		s.send(electionService+"Resign", fields(s.campaign(name, lease)))
	}),
	{"proclaim-to-observers", func(s *subject) work {
		name := s.newName()
		leader := s.campaign(name, s.grant())
		observers := listOf(s.size, func(int) grpc.ClientStream {
			stream := s.open(electionService+"Observe", fields(name))
			must(0, stream.CloseSend())
			must(0, stream.RecvMsg(nil))
			return stream
		})
		return work{isSerial: true, call: func(i int) {
			s.send(electionService+"Proclaim", fields(leader, randomBytes(i, smallValue)))
			for _, stream := range observers {
				must(0, stream.RecvMsg(nil))
			}
		}}
	}},
	// These come last: etcd has stopped serving observers after 199 candidates gave up at once.
	{"leader", func(s *subject) work {
		name, _ := s.elected()
		return work{call: func(int) { s.send(electionService+"Leader", fields(name)) }}
	}},
	{"proclaim", func(s *subject) work {
		_, leader := s.elected()
		return work{call: func(i int) { s.send(electionService+"Proclaim", fields(leader, randomBytes(i, smallValue))) }}
	}},
}
