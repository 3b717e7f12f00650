package main

import (
	"fmt"
	"math"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"raftkv/tests/harness/launcher"
)

// A member is one process, and one connection to it: etcd, a server of RaftKV, or a frontend. A command has only the process.
type member struct {
	*launcher.Member
	cluster *launcher.Cluster
	conn    *grpc.ClientConn
	// Whether the process is expected to end by itself.
	mayEnd atomic.Bool
	// The last token of each user. The members of a cluster share them.
	tokens *sync.Map
}

// newCluster returns when all members serve. `command` accepts the flags of etcd.
func newCluster(prefix string, size int, command ...string) (members []*member) {
	command = append(command, "--bcrypt-cost=4")
	cluster := launcher.New(launcher.Config{Command: command, Directory: folder, Prefix: prefix, Size: size, ProbeTimeout: 3 * time.Second})
	tokens := &sync.Map{}
	for _, launched := range cluster.Members {
		members = append(members, newMember(launched, cluster, tokens))
	}
	endOnError(cluster.Start())
	if err := cluster.AwaitReady(patience); err != nil {
		fail("%v", err)
	}
	return members
}

// newFrontend starts a frontend that routes to the members.
func newFrontend(members []*member) *member {
	cluster := members[0].cluster
	launched, err := cluster.Frontend(patience) // A call waits for as long as one at a member does.
	endOnError(err)
	m := newMember(launched, cluster, members[0].tokens)
	m.start()
	m.await()
	return m
}

func newMember(launched *launcher.Member, cluster *launcher.Cluster, tokens *sync.Map) *member {
	m := &member{Member: launched, cluster: cluster, tokens: tokens}
	m.OnExit = m.judgeExit
	m.conn = m.dial().ActiveConnection()
	return m
}

// newCommand prepares a command, and does not start it.
func newCommand(name string, args []string) *member {
	m := &member{Member: &launcher.Member{Process: launcher.NewProcess(folder, name, args...)}}
	m.OnExit = m.judgeExit
	return m
}

func (m *member) judgeExit() {
	if !m.mayEnd.Load() {
		fail("%s has ended by itself (%v):\n%s", m.Name, m.Wait(), m.LogTail())
	}
}

// endOnError is for errors that keep the test from running, and are no difference.
func endOnError(err error) {
	if err != nil {
		end(2, "%v", err)
	}
}

func (m *member) dial(options ...grpc.DialOption) *clientv3.Client {
	quick := grpc.ConnectParams{MinConnectTimeout: 5 * time.Second,
		Backoff: backoff.Config{BaseDelay: 20 * time.Millisecond, Multiplier: 1.3, MaxDelay: 200 * time.Millisecond}}
	options = append(options, grpc.WithConnectParams(quick),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true), grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	client, err := launcher.Connect([]*launcher.Member{m.Member}, options...)
	endOnError(err)
	return client
}

func (m *member) start() { endOnError(m.Start()) }

func (m *member) stop(signal syscall.Signal) {
	m.Stop(signal)
	select {
	case <-m.Exited():
	case <-time.After(patience):
		fail("%s does not end after %v", m.Name, signal)
	}
}

// await returns when the member has applied everything that was acknowledged. It reads as root, because authentication may be enabled.
func (m *member) await() {
	var readError error
	err := m.Await(patience, 50*time.Millisecond, func() bool {
		_, readError = m.root().call(&pb.RangeRequest{Key: []byte("-")})
		return readError == nil
	})
	if err != nil {
		fail("%s does not serve reads: %v\n%v", m.Name, readError, err)
	}
}

func (m *member) leads() bool {
	response, err := m.root().call(&pb.StatusRequest{})
	status, _ := response.(*pb.StatusResponse)
	return err == nil && status.Leader == status.Header.MemberId
}

// usage is for reading only: it shows leaks, and judges nothing.
func (m *member) usage() string {
	descriptors, _ := os.ReadDir(fmt.Sprintf("/proc/%d/fd", m.Pid()))
	return fmt.Sprintf("%s: %d MB on disk, %d MB of memory, %d descriptors", m.Name, m.DiskBytes()>>20, m.MemoryMB("VmRSS"), len(descriptors))
}
