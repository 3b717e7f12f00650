package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// The store nearly fills the index and the table of leases of a member with 128 MiB.
const (
	storedKeys     = 120_000
	keysPerTxn     = 100
	storedLeases   = 40_000
	storedAccounts = 1000
	storedPrefix   = "stored/"
	// All stored keys are attached to this lease.
	largeLease = 1
	leaseTTL   = 100_000
	// The user with this name has all roles, and the role with this name has a permission for each account.
	largeAccount = "account/0"
	rootPassword = "password"
)

func storedKey(n int) []byte { return fmt.Appendf(nil, "%s%06d", storedPrefix, n%storedKeys) }

func account(n int) string { return fmt.Sprint("account/", n) }

func permission(n int) *authpb.Permission { return &authpb.Permission{Key: storedKey(n)} }

func addUser(name string) *pb.AuthUserAddRequest {
	return &pb.AuthUserAddRequest{Name: name, Options: &authpb.UserAddOptions{NoPassword: true}}
}

// fillStore writes the keys, leases, users and roles that the loads of the methods use.
func fillStore(connection *grpc.ClientConn) {
	ctx := context.Background()
	kv, leases, auth := pb.NewKVClient(connection), pb.NewLeaseClient(connection), pb.NewAuthClient(connection)
	fill(storedLeases, 200, func(n int) (any, error) {
		return leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: int64(largeLease + n), TTL: leaseTTL})
	})
	fill(storedKeys/keysPerTxn, 8, func(batch int) (any, error) {
		request := &pb.TxnRequest{}
		for n := batch * keysPerTxn; n < (batch+1)*keysPerTxn; n++ {
			put := &pb.PutRequest{Key: storedKey(n), Value: randomBytes[n:][:100], Lease: largeLease}
			request.Success = append(request.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		return kv.Txn(ctx, request)
	})
	for _, step := range []func(n int) (any, error){
		func(n int) (any, error) { return auth.UserAdd(ctx, addUser(account(n))) },
		func(n int) (any, error) { return auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: account(n)}) },
		func(n int) (any, error) {
			return auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: largeAccount, Role: account(n)})
		},
		func(n int) (any, error) {
			return auth.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: largeAccount, Perm: permission(n)})
		},
	} {
		fill(storedAccounts, 50, step)
	}
	for _, step := range []func(int) (any, error){
		func(int) (any, error) { return kv.Put(ctx, &pb.PutRequest{Key: []byte(largeKey), Value: largeText}) },
		func(int) (any, error) {
			return auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: rootPassword})
		},
		func(int) (any, error) {
			return auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
		},
	} {
		fill(1, 1, step)
	}
}

// fill makes `count` calls. On a slow machine a call may time out, and its repetition may find that it has taken effect.
func fill(count, callers int, call func(n int) (any, error)) {
	var work sync.WaitGroup
	for caller := range callers {
		work.Go(func() {
			for n := caller; n < count; n += callers {
				_, err := call(n)
				for end := time.Now().Add(startTimeout); status.Code(err) == codes.Unavailable && time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
					if _, err = call(n); status.Code(err) == codes.FailedPrecondition {
						err = nil
					}
				}
				must(0, err)
			}
		})
	}
	work.Wait()
}
