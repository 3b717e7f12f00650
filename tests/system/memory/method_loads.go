package main

import (
	"bytes"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcd "go.etcd.io/etcd/client/v3"
	election "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/protobuf/proto"
)

// A methodLoad is the costliest ordinary request of a method.
type methodLoad struct {
	method string
	// request returns the message of the nth call, a proto.Message or fields.
	request func(n int) any
	// isHeavy gives the load more time, because its cost grows with the store or with its request.
	isHeavy bool
	// isRefused means that a single member may answer the request with an error.
	isRefused bool
	// continues names a method whose response is the beginning of the request.
	continues string
}

func same(request any) func(int) any { return func(int) any { return request } }

func light(method string, request any) methodLoad {
	return methodLoad{method: method, request: same(request)}
}

func heavy(method string, request any) methodLoad {
	return methodLoad{method: method, request: same(request), isHeavy: true}
}

func refused(method string, request any) methodLoad {
	return methodLoad{method: method, request: same(request), isRefused: true}
}

func varied(method string, request func(n int) any) methodLoad {
	return methodLoad{method: method, request: request}
}

func heavyVaried(method string, request func(n int) any) methodLoad {
	return methodLoad{method: method, request: request, isHeavy: true}
}

// unknownMember keeps changes of the membership from taking effect.
const unknownMember = 99

var (
	empty       = fields{}
	largeText   = bytes.Repeat([]byte("v"), megabyte)
	largeWrite  = fields{1: largeKey, 2: string(largeText)}
	storedStart = []byte(storedPrefix)
	storedEnd   = []byte(etcd.GetPrefixRangeEnd(storedPrefix))
	electionKey = &election.LeaderKey{Name: []byte("election"), Key: []byte("election/1"), Lease: largeLease, Rev: 1}
)

func sortedBy(target pb.RangeRequest_SortTarget, limit int64) *pb.RangeRequest {
	return &pb.RangeRequest{Key: storedStart, RangeEnd: storedEnd, SortTarget: target, SortOrder: pb.RangeRequest_DESCEND, Limit: limit}
}

func readTxn(request *pb.RangeRequest, more ...*pb.RequestOp) *pb.TxnRequest {
	return &pb.TxnRequest{Success: append(more, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: request}})}
}

// methodLoads run in this order. The loads that remove history, keys or rights come last.
var methodLoads = []methodLoad{
	heavy("KV/Range", everythingIn(storedPrefix)),
	heavy("KV/Range", sortedBy(pb.RangeRequest_VALUE, 0)),
	heavy("KV/Range", sortedBy(pb.RangeRequest_MOD, 10)),
	heavy("KV/RangeStream", everythingIn(storedPrefix)),
	heavy("KV/RangeStream", &pb.RangeRequest{Key: storedStart, RangeEnd: storedEnd, SortTarget: pb.RangeRequest_VALUE}),
	heavy("KV/Txn", readTxn(sortedBy(pb.RangeRequest_CREATE, 0))),
	heavyVaried("Watch/Watch", func(n int) any {
		create := &pb.WatchCreateRequest{Key: storedKey(n % 1000), RangeEnd: storedEnd, StartRevision: int64(2 + n%50), PrevKv: true}
		return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	}),
	heavy("History/Changes", fields{1: storedPrefix, 2: string(storedEnd), 6: 1, 7: 1}),
	light("History/Moment", fields{1: 2}),
	heavy("Sizes/Children", fields{1: storedPrefix, 2: "/"}),
	heavy("Lease/LeaseLeases", empty),
	heavy("Lease/LeaseTimeToLive", &pb.LeaseTimeToLiveRequest{ID: largeLease, Keys: true}),
	varied("Lease/LeaseKeepAlive", func(n int) any { return &pb.LeaseKeepAliveRequest{ID: int64(1 + n%storedLeases)} }),
	heavy("Maintenance/Hash", empty),
	heavy("Maintenance/HashKV", empty),
	heavy("Maintenance/Snapshot", empty),
	light("Maintenance/Defragment", empty),
	light("Maintenance/Status", empty),
	light("Maintenance/Alarm", empty),
	heavy("KeyValueStore/TakeSnapshot", empty),
	{method: "KeyValueStore/ReadSnapshot", continues: "KeyValueStore/TakeSnapshot", request: same(fields{5: 0}), isHeavy: true},
	heavy("Backup/StreamSnapshot", empty),
	heavy("Backup/StreamBase", empty),
	heavy("Backup/TakeBase", empty),
	{method: "Backup/ReadBase", continues: "Backup/TakeBase", request: same(fields{5: 0}), isHeavy: true},
	heavy("Backup/ReadLog", fields{1: storedLeases}),
	heavy("Backup/ReadHash", empty),
	light("Upgrades/FinishUpgrade", empty),
	light("Tokens/ReplaceTokenKey", empty),
	light("Backup/ReadLineage", empty),
	light("Backup/ReportArchived", fields{1: "agent", 4: "archive"}),
	light("Backup/ForgetArchive", fields{1: "archive"}),
	light("Certificates/RevokeCertificate", fields{2: "nobody"}),
	light("Certificates/UnrevokeCertificate", fields{2: "nobody"}),
	light("Certificates/ListRevocations", empty),
	light("Certificates/ReadRevocationDigests", empty),
	heavy("Standby/ReadStandby", fields{1: 1}),
	refused("Standby/KeepCopy", empty),
	refused("Standby/TakeStep", empty),
	heavy("FrontEnd/CompareMembers", empty),
	heavy("FrontEnd/Get", fields{1: largeKey}),
	heavy("FrontEnd/List", fields{1: storedPrefix}),
	heavy("FrontEnd/List", fields{1: largeKey}),
	heavy("KeyValueStore/Get", fields{1: largeKey}),

	light("FrontEnd/Status", empty),
	light("FrontEnd/WhoAmI", empty),
	light("FrontEnd/ExpiringClients", empty),
	light("KeyValueStore/ping", empty),
	light("KeyValueStore/GetState", empty),
	light("KeyValueStore/Status", empty),
	light("KeyValueStore/WhoAmI", empty),
	refused("KeyValueStore/CheckPeer", empty),
	light("KeyValueStore/CountErrors", fields{1: 1}),
	light("Load/Top", fields{1: 30}),
	light("Load/Series", fields{1: 3600}),
	light("Journal/Events", empty),
	light("Journal/Timeline", empty),
	light("Health/Check", empty),
	light("Health/Watch", empty),
	light("ServerReflection/ServerReflectionInfo", fields{4: "raft.FrontEnd"}),
	light("Cluster/MemberList", &pb.MemberListRequest{Linearizable: true}),

	// The methods of raft.proto report these refusals in their responses.
	light("FrontEnd/StartRaft", empty),
	light("FrontEnd/NewCluster", empty),
	light("FrontEnd/EraseCluster", empty),
	light("FrontEnd/StartServer", fields{1: unknownMember}),
	light("FrontEnd/StopServer", fields{1: unknownMember}),
	light("FrontEnd/ReplaceServer", fields{1: unknownMember}),
	light("FrontEnd/AddMember", fields{1: unknownMember, 2: "no address"}),
	light("FrontEnd/PromoteMember", fields{1: unknownMember}),
	light("FrontEnd/RemoveMember", fields{1: unknownMember}),
	light("FrontEnd/TransferLeadership", fields{1: unknownMember}),
	light("KeyValueStore/AddMember", fields{1: unknownMember, 2: "no address"}),
	light("KeyValueStore/PromoteMember", fields{1: unknownMember}),
	light("KeyValueStore/RemoveMember", fields{1: unknownMember}),
	light("KeyValueStore/TransferLeadership", fields{1: unknownMember}),
	refused("Cluster/MemberAdd", empty),
	refused("Cluster/MemberUpdate", &pb.MemberUpdateRequest{ID: unknownMember}),
	refused("Cluster/MemberPromote", &pb.MemberPromoteRequest{ID: unknownMember}),
	refused("Cluster/MemberRemove", &pb.MemberRemoveRequest{ID: unknownMember}),
	refused("Maintenance/MoveLeader", &pb.MoveLeaderRequest{TargetID: unknownMember}),

	heavy("KV/Txn", readTxn(everythingIn(storedPrefix), &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("small")}}})),
	heavy("KV/Put", must(proto.Marshal(&pb.PutRequest{Key: []byte(largeKey), Value: largeText, PrevKv: true}))),
	heavy("FrontEnd/Put", largeWrite.appendTo(nil)),
	heavy("FrontEnd/PutMany", fields{1: largeWrite}.appendTo(nil)),
	heavy("KeyValueStore/Put", largeWrite.appendTo(nil)),
	heavy("KeyValueStore/PutMany", fields{1: largeWrite}.appendTo(nil)),

	varied("Lock/Lock", func(n int) any { return &v3lockpb.LockRequest{Name: []byte("lock"), Lease: int64(1 + n%storedLeases)} }),
	varied("Lock/Unlock", func(n int) any { return &v3lockpb.UnlockRequest{Key: fmt.Appendf(nil, "lock/%x", 1+n)} }),
	varied("Election/Campaign", func(n int) any {
		return &election.CampaignRequest{Name: electionKey.Name, Lease: int64(1 + n%storedLeases), Value: largeText[:10_000]}
	}),
	light("Election/Leader", &election.LeaderRequest{Name: electionKey.Name}),
	light("Election/Observe", &election.LeaderRequest{Name: electionKey.Name}),
	// The member searches all stored keys for a candidate, and finds none.
	refused("Election/Leader", &election.LeaderRequest{Name: []byte("stored")}),
	refused("Election/Proclaim", &election.ProclaimRequest{Leader: electionKey, Value: largeText[:10_000]}),
	light("Election/Resign", &election.ResignRequest{Leader: electionKey}),
	light("Lease/LeaseGrant", &pb.LeaseGrantRequest{TTL: leaseTTL}),
	varied("Lease/LeaseRevoke", func(n int) any { return &pb.LeaseRevokeRequest{ID: int64(2 + n)} }),

	varied("Limits/SetLimit", func(n int) any { return fields{1: string(storedKey(n % 100 * 1000)[:10]), 3: storedKeys} }),
	light("Limits/ListLimits", empty),
	varied("Limits/RemoveLimit", func(n int) any { return fields{1: string(storedKey(n % 100 * 1000)[:10])} }),

	light("Auth/AuthStatus", empty),
	light("Auth/UserList", empty),
	light("Auth/RoleList", empty),
	light("Auth/UserGet", &pb.AuthUserGetRequest{Name: largeAccount}),
	light("Auth/RoleGet", &pb.AuthRoleGetRequest{Role: largeAccount}),
	varied("Auth/UserAdd", func(n int) any { return addUser(account(storedAccounts + n)) }),
	varied("Auth/RoleAdd", func(n int) any { return &pb.AuthRoleAddRequest{Name: account(storedAccounts + n)} }),
	varied("Auth/UserGrantRole", func(n int) any { return &pb.AuthUserGrantRoleRequest{User: account(n), Role: largeAccount} }),
	varied("Auth/RoleGrantPermission", func(n int) any {
		return &pb.AuthRoleGrantPermissionRequest{Name: largeAccount, Perm: permission(storedAccounts + n)}
	}),
	varied("Auth/RoleRevokePermission", func(n int) any {
		return &pb.AuthRoleRevokePermissionRequest{Role: largeAccount, Key: storedKey(n)}
	}),
	varied("Auth/UserRevokeRole", func(n int) any { return &pb.AuthUserRevokeRoleRequest{Name: largeAccount, Role: account(n)} }),
	varied("Auth/RoleDelete", func(n int) any { return &pb.AuthRoleDeleteRequest{Role: account(n)} }),
	varied("Auth/UserDelete", func(n int) any { return &pb.AuthUserDeleteRequest{Name: account(n)} }),

	{method: "KV/Compact", request: func(n int) any { return &pb.CompactionRequest{Revision: int64(n), Physical: true} }, isRefused: true},
	varied("FrontEnd/Delete", func(n int) any { return fields{1: string(storedKey(n)), 2: 1, 3: n} }),
	heavyVaried("KV/DeleteRange", func(n int) any {
		return &pb.DeleteRangeRequest{Key: storedKey(n * 1000), RangeEnd: storedKey(n*1000 + 999), PrevKv: true}
	}),
	light("Auth/UserChangePassword", &pb.AuthUserChangePasswordRequest{Name: "root", Password: rootPassword}),
	light("Auth/AuthDisable", empty),
	light("Auth/AuthEnable", empty),
	light("Auth/Authenticate", &pb.AuthenticateRequest{Name: "root", Password: rootPassword}),
}
