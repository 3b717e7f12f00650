package main

import (
	"context"
	"fmt"
	"net"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

var adminGroups = []sweepGroup{
	{name: "auth", unit: "users", sizes: []int{3, 50}, grow: growUsers, cases: authCases},
	{name: "member", unit: "keys", sizes: []int{10, 5000}, grow: growListed, cases: memberCases},
}

const password = "a password"

func nameOf(i int) string { return fmt.Sprint("name-", i) }

func permissionFor(i int) *authpb.Permission {
	folder := folderOf(i)
	return &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(folder), RangeEnd: endOf(folder)}
}

func (s *subject) addUser(name string) {
	s.send("Auth/UserAdd", &pb.AuthUserAddRequest{Name: name, Options: &authpb.UserAddOptions{NoPassword: true}})
}

func (s *subject) grantRole(user, role string) {
	s.send("Auth/UserGrantRole", &pb.AuthUserGrantRoleRequest{User: user, Role: role})
}

func (s *subject) permit(role string, i int) {
	s.send("Auth/RoleGrantPermission", &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: permissionFor(i)})
}

func (s *subject) logIn(user string) {
	var answer pb.AuthenticateResponse
	s.token = ""
	s.ask("Auth/Authenticate", &pb.AuthenticateRequest{Name: user, Password: password}, &answer)
	s.token = answer.Token
}

// growUsers gives each user a role with one permission. The user "wide" has all those roles, and the role "wide" all those permissions.
// Authentication is enabled last, because etcd then rebuilds the rights of all users at each change.
func growUsers(s *subject, from, size int) {
	if from == 0 {
		for _, name := range []string{"root", "wide"} {
			s.send("Auth/UserAdd", &pb.AuthUserAddRequest{Name: name, Password: password})
			s.send("Auth/RoleAdd", &pb.AuthRoleAddRequest{Name: name})
			s.grantRole(name, name)
		}
	} else {
		s.logIn("root")
		s.send("Auth/AuthDisable", &pb.AuthDisableRequest{})
		s.token = ""
	}
	inParallel(32, from, size, func(i int) { s.send("Auth/RoleAdd", &pb.AuthRoleAddRequest{Name: nameOf(i)}); s.permit(nameOf(i), i) })
	inParallel(32, from, size, func(i int) { s.permit("wide", i) })
	inParallel(32, from, size, func(i int) { s.grantRole("wide", nameOf(i)) })
	inParallel(32, from, size, func(i int) { s.addUser(nameOf(i)); s.grantRole(nameOf(i), nameOf(i)) })
	s.send("Auth/AuthEnable", &pb.AuthEnableRequest{})
	s.logIn("root")
}

// asWide runs a case as the user with all roles.
func asWide(c sweepCase) sweepCase {
	return sweepCase{c.name, func(s *subject) work {
		user := &subject{trial: s.trial, size: s.size, ctx: s.ctx}
		user.logIn("wide")
		return c.prepare(user)
	}}
}

// serially is a case with one caller.
func serially(name string, call func(s *subject)) sweepCase {
	return sweepCase{name, func(s *subject) work { return work{isSerial: true, call: func(int) { call(s) }} }}
}

func refused(name, method string, request proto.Message, reason string) sweepCase {
	return sweepCase{name, func(s *subject) work { return work{call: func(int) { s.expectRefusal(method, request, reason) }} }}
}

func (s *subject) expectRefusal(method string, request proto.Message, reason string) {
	if err := s.invoke(method, request, nil); err == nil || !strings.Contains(err.Error(), reason) {
		panic(fmt.Sprintf("%s: expected %q, but got %v", method, reason, err))
	}
}

// The leases of these cases have a fifth as many keys as there are users. With more, etcd times out while it attaches them.
var permitted = folderOf(2)

var authCases = []sweepCase{
	asWide(fixed("put", "KV/Put", &pb.PutRequest{Key: keyIn(permitted, 0), Value: randomBytes(0, smallValue)})),
	asWide(fixed("get", "KV/Range", &pb.RangeRequest{Key: keyIn(permitted, 0)})),
	asWide(fixed("range", "KV/Range", &pb.RangeRequest{Key: []byte(permitted), RangeEnd: endOf(permitted)})),
	asWide(refused("denied", "KV/Range", &pb.RangeRequest{Key: oneKey}, "permission denied")),
	asWide(sweepCase{"txn", func(s *subject) work {
		return s.same("KV/Txn", &pb.TxnRequest{Success: listOf(s.size, func(i int) *pb.RequestOp { return putOf(keyIn(folderOf(i), 0)) })})
	}}),
	asWide(sweepCase{"watch", func(s *subject) work {
		r := &pb.WatchCreateRequest{Key: keyIn(permitted, 1)}
		stream := s.watch(1, always(r))
		return work{isSerial: true, call: func(int) { stream.during(r, 0) }}
	}}),
	asWide(sweepCase{"put-with-lease", func(s *subject) work {
		lease := s.grant()
		s.putKeys(permitted, 2, 2+s.size/5, lease)
		return s.same("KV/Put", &pb.PutRequest{Key: keyIn(permitted, 2), Lease: lease})
	}}),
	asWide(sweepCase{"keep-alive", func(s *subject) work {
		lease := s.grant()
		s.putKeys(permitted, 2, 2+s.size/5, lease)
		return work{call: func(int) { s.drain("Lease/LeaseKeepAlive", &pb.LeaseKeepAliveRequest{ID: lease}) }}
	}}),
	fixed("status", "Auth/AuthStatus", &pb.AuthStatusRequest{}),
	fixed("user-get", "Auth/UserGet", &pb.AuthUserGetRequest{Name: "wide"}),
	fixed("user-list", "Auth/UserList", &pb.AuthUserListRequest{}),
	fixed("role-get", "Auth/RoleGet", &pb.AuthRoleGetRequest{Role: "wide"}),
	fixed("role-list", "Auth/RoleList", &pb.AuthRoleListRequest{}),
	fixed("authenticate", "Auth/Authenticate", &pb.AuthenticateRequest{Name: "wide", Password: password}),
	fixed("change-password", "Auth/UserChangePassword", &pb.AuthUserChangePasswordRequest{Name: "wide", Password: password}),
	serially("user-add-and-delete", func(s *subject) {
		s.addUser("brief")
		s.send("Auth/UserDelete", &pb.AuthUserDeleteRequest{Name: "brief"})
	}),
	serially("role-add-and-delete", func(s *subject) {
		s.send("Auth/RoleAdd", &pb.AuthRoleAddRequest{Name: "brief"})
		s.send("Auth/RoleDelete", &pb.AuthRoleDeleteRequest{Role: "brief"})
	}),
	serially("role-grant-and-revoke", func(s *subject) {
		s.grantRole(nameOf(0), "wide")
		s.send("Auth/UserRevokeRole", &pb.AuthUserRevokeRoleRequest{Name: nameOf(0), Role: "wide"})
	}),
	serially("permission-grant-and-revoke", func(s *subject) {
		s.permit("wide", -1)
		p := permissionFor(-1)
		s.send("Auth/RoleRevokePermission", &pb.AuthRoleRevokePermissionRequest{Role: "wide", Key: p.Key, RangeEnd: p.RangeEnd})
	}),
	serially("disable-enable-and-log-in", func(s *subject) {
		s.send("Auth/AuthDisable", &pb.AuthDisableRequest{})
		s.token = ""
		s.send("Auth/AuthEnable", &pb.AuthEnableRequest{})
		s.logIn("root")
	}),
}

func (s *subject) memberID() uint64 {
	var status pb.StatusResponse
	s.ask("Maintenance/Status", &pb.StatusRequest{}, &status)
	return status.Header.MemberId
}

func probe(path string) sweepCase {
	return sweepCase{path[1:], func(s *subject) work { return s.sameHTTP(path, "") }}
}

// afterPut changes the store before each call, so that no earlier result can be reused. It begins without history, of which the earlier cases
// have left each program another amount.
func afterPut(name string, call func(s *subject)) sweepCase {
	return sweepCase{name, func(s *subject) work {
		s.put(oneKey, nil)
		s.send("KV/Compact", &pb.CompactionRequest{Revision: s.currentRevision(), Physical: true})
		s.send("Maintenance/Defragment", &pb.DefragmentRequest{})
		return work{isSerial: true, call: func(int) { s.put(oneKey, nil); call(s) }}
	}}
}

var memberCases = []sweepCase{
	fixed("status", "Maintenance/Status", &pb.StatusRequest{}),
	fixed("list", "Cluster/MemberList", &pb.MemberListRequest{}),
	fixed("list-linearizable", "Cluster/MemberList", &pb.MemberListRequest{Linearizable: true}),
	fixed("alarm-list", "Maintenance/Alarm", &pb.AlarmRequest{}),
	{"grpc-health", func(s *subject) work {
		return work{call: func(int) { s.send("grpc.health.v1.Health/Check", []byte{}) }}
	}},
	probe("/health"), probe("/livez"), probe("/readyz"), probe("/version"), probe("/metrics"),
	{"json-status", func(s *subject) work { return s.sameHTTP("/v3/maintenance/status", "{}") }},
	afterPut("hash", func(s *subject) { s.send("Maintenance/Hash", &pb.HashRequest{}) }),
	afterPut("hash-kv", func(s *subject) { s.send("Maintenance/HashKV", &pb.HashKVRequest{}) }),
	afterPut("snapshot", func(s *subject) { s.drain("Maintenance/Snapshot", &pb.SnapshotRequest{}) }),
	afterPut("defragment", func(s *subject) { s.send("Maintenance/Defragment", &pb.DefragmentRequest{}) }),
	{"alarm-raise-and-clear", func(s *subject) work {
		id := s.memberID()
		return work{isSerial: true, call: func(int) {
			s.send("Maintenance/Alarm", &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: id, Alarm: pb.AlarmType_NOSPACE})
			s.send("Maintenance/Alarm", &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: id, Alarm: pb.AlarmType_NOSPACE})
		}}
	}},
	{"move-leader-to-itself", func(s *subject) work {
		return s.same("Maintenance/MoveLeader", &pb.MoveLeaderRequest{TargetID: s.memberID()})
	}},
	{"update", func(s *subject) work {
		w := s.same("Cluster/MemberUpdate", &pb.MemberUpdateRequest{ID: s.memberID(), PeerURLs: []string{s.Members[0].PeerURL}})
		w.isSerial = true
		return w
	}},
	// The learner closes each connection, so its promotion is refused. Each has another port, because etcd derives an id from the URL and the
	// current second, and accepts no id twice.
	{"add-promote-and-remove", func(s *subject) work {
		return work{isSerial: true, maxCalls: 10, call: func(int) {
			var added pb.MemberAddResponse
			learner := must(net.Listen("tcp", "127.0.0.1:0"))
			context.AfterFunc(s.ctx, func() { learner.Close() })
			go func() {
				for connection, err := learner.Accept(); err == nil; connection, err = learner.Accept() {
					connection.Close()
				}
			}()
			url := "http://" + learner.Addr().String()
			s.ask("Cluster/MemberAdd", &pb.MemberAddRequest{PeerURLs: []string{url}, IsLearner: true}, &added)
			s.expectRefusal("Cluster/MemberPromote", &pb.MemberPromoteRequest{ID: added.Member.ID}, "in sync with leader")
			s.send("Cluster/MemberRemove", &pb.MemberRemoveRequest{ID: added.Member.ID})
		}}
	}},
}
