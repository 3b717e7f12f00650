package main

import (
	"cmp"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
)

// The password of root never changes, because all other steps run as root.
const rootPassword = "secret"

var (
	userNames = []string{"alice", "bob", "cärol"}
	roleNames = []string{"reader", "web", "web/2"}
	passwords = []string{"one", "pässword two"}

	// authSwitches is odd while authentication is being enabled, and root has no valid token.
	authSwitches atomic.Int64
)

// users changes users and roles, and makes calls as users. Authentication stays as it is left, for the steps that follow.
func (t *test) users() {
	for range 25 {
		t.administer(t.caller(), t.authCall())
	}
	if t.authEnabled && t.percent(40) {
		t.administer(t.caller(), &pb.AuthDisableRequest{})
	} else if !t.authEnabled {
		t.administer(t.caller(), &pb.AuthEnableRequest{})
		t.administer(t.caller(), &pb.AuthUserAddRequest{Name: "root", Password: rootPassword})
		t.administer(t.caller(), &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
		t.administer(t.caller(), &pb.AuthEnableRequest{})
	}
	for _, user := range userNames {
		// The others keep their old tokens.
		if t.percent(85) {
			t.logIn(user)
		}
	}
	t.isRestricted = true
	defer func() { t.isRestricted = false }()
	for range 60 {
		c := t.caller()
		if c.user = pick(t.generator, userNames...); t.percent(8) {
			c.user = "anonymous"
		}
		var err error
		switch roll := t.IntN(100); {
		case roll < 8:
			t.administer(t.caller(), t.authCall())
			continue
		case roll < 20:
			err = t.administer(c, t.authCall())
		case roll < 30:
			err = t.both(c, t.leaseCall()).err
		case roll < 36:
			t.replay(c, t.watch())
			continue
		default:
			err = t.both(c, t.keyCall()).err
		}
		if t.authEnabled && err == nil {
			count("calls of users that both allowed", 1)
		} else if t.authEnabled {
			count("calls of users that both refused", 1)
		}
	}
}

// administer sends a call of the service Auth, and notes what later calls need to know.
func (t *test) administer(c caller, request proto.Message) error {
	if _, enables := request.(*pb.AuthEnableRequest); enables && !t.authEnabled {
		// RaftKV enables authentication only while all members run.
		t.revive()
		authSwitches.Add(1)
		defer authSwitches.Add(1)
	}
	if err := t.both(c, request).err; err != nil {
		return err
	}
	switch r := request.(type) {
	case *pb.AuthUserAddRequest:
		t.passwords[r.Name] = r.Password
	case *pb.AuthUserChangePasswordRequest:
		t.passwords[r.Name] = r.Password
	case *pb.AuthDisableRequest:
		t.authEnabled = false
	case *pb.AuthEnableRequest:
		if !t.authEnabled {
			t.enablings++
		}
		t.authEnabled = true
		t.both(c, &pb.AuthenticateRequest{Name: "root", Password: rootPassword})
		count("times that authentication was enabled", 1)
	}
	return nil
}

// logIn rarely sends a wrong password, because RaftKV then delays the next attempt.
func (t *test) logIn(user string) {
	request := &pb.AuthenticateRequest{Name: user, Password: t.passwords[user]}
	if request.Password == "" || t.percent(10) {
		request.Password = pick(t.generator, passwords...)
	}
	t.both(t.caller(), request)
}

// authCall returns a request of the service Auth. Most of them add something, so that users come to have rights.
func (g *generator) authCall() proto.Message {
	user, role, password := pick(g, userNames...), pick(g, roleNames...), pick(g, passwords...)
	if g.percent(4) {
		user, role = pick(g, "", "unknown", user), pick(g, "", "unknown", "root")
	}
	permission := g.permission()
	grant := &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: permission}
	switch roll := g.IntN(100); {
	case roll < 65:
		add := &pb.AuthUserAddRequest{Name: user, Password: password, Options: pick(g, nil, &authpb.UserAddOptions{})}
		if g.percent(10) {
			// This user never logs in or gets a password, because of two bugs of etcd. It refuses the login with an internal error that
			// tells anybody that the user exists, and it acknowledges a new password without setting it.
			add = &pb.AuthUserAddRequest{Name: "robot", Options: &authpb.UserAddOptions{NoPassword: true}}
		}
		return pick[proto.Message](g, add, &pb.AuthRoleAddRequest{Name: role}, &pb.AuthUserGrantRoleRequest{User: user, Role: role}, grant, grant)
	case roll < 85:
		// etcd has a bug with the empty name: it takes a caller without a login for that user, and lets it pass.
		return pick[proto.Message](g, &pb.AuthUserGetRequest{Name: cmp.Or(user, "unknown")}, &pb.AuthRoleGetRequest{Role: role}, &pb.AuthUserListRequest{},
			&pb.AuthRoleListRequest{}, &pb.AuthStatusRequest{})
	}
	revoke := &pb.AuthRoleRevokePermissionRequest{Role: role, Key: permission.Key, RangeEnd: permission.RangeEnd}
	return pick[proto.Message](g, revoke, revoke, &pb.AuthUserRevokeRoleRequest{Name: user, Role: role}, &pb.AuthRoleDeleteRequest{Role: role},
		&pb.AuthUserDeleteRequest{Name: user}, &pb.AuthUserChangePasswordRequest{Name: user, Password: password},
		pick[proto.Message](g, &pb.AuthUserDeleteRequest{Name: "root"}, &pb.AuthUserRevokeRoleRequest{Name: "root", Role: "root"}))
}

// permission draws from few ranges, so that they adjoin, overlap and are revoked. The last one is invalid. They begin at different keys,
// because otherwise a bug of etcd adds a second permission for a range in place of changing the first.
func (g *generator) permission() *authpb.Permission {
	f := g.families[pick(g, 0, 1, 1, 3, 4, 6)]
	middle, end := f.key(f.keys/2+5), []byte(clientv3.GetPrefixRangeEnd(string(f.prefix)))
	keys := pick(g, [][2][]byte{{f.prefix, end}, {f.prefix, end}, {f.key(0), middle}, {middle, end}, {f.key(1), nil}, {f.key(2), {0}}, {{0}, {0}},
		{f.key(3), f.prefix}}...)
	return &authpb.Permission{PermType: authpb.Permission_Type(g.IntN(3)), Key: keys[0], RangeEnd: keys[1]}
}
