package main

import (
	"fmt"
	"io/fs"
	"math"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// A member is one process, and one connection to it: etcd, a server of RaftKV, or a frontend. A command has no connection.
type member struct {
	name, url, peerURL, dir string
	args                    []string
	conn                    *grpc.ClientConn
	process                 *os.Process
	exited                  chan struct{}
	// The result of the process, once it has exited.
	exitError error
	// Whether the process is expected to end by itself.
	mayEnd atomic.Bool
	up     atomic.Bool
	// The last token of each user. The members of a cluster share them.
	tokens *sync.Map
}

var everyMember []*member

// newCluster starts members on free loopback ports. `command` accepts the flags of etcd.
func newCluster(prefix string, size int, command ...string) []*member {
	urls := freeURLs(2 * size)
	var peers []string
	for i := range size {
		peers = append(peers, fmt.Sprintf("%s%d=%s", prefix, i, urls[size+i]))
	}
	var members []*member
	tokens := &sync.Map{}
	for i := range size {
		m := &member{name: fmt.Sprintf("%s%d", prefix, i), url: urls[i], peerURL: urls[size+i], tokens: tokens}
		m.dir = filepath.Join(folder, m.name)
		m.args = append(slices.Clone(command), "--bcrypt-cost=4", "--name", m.name, "--data-dir", m.dir, "--initial-cluster", strings.Join(peers, ","),
			"--listen-client-urls", m.url, "--advertise-client-urls", m.url,
			"--listen-peer-urls", m.peerURL, "--initial-advertise-peer-urls", m.peerURL)
		m.conn = dial(m.url).ActiveConnection()
		members, everyMember = append(members, m), append(everyMember, m)
		m.start()
	}
	for _, m := range members {
		m.await()
	}
	return members
}

// newFrontend starts a frontend that routes to the members.
func newFrontend(program string, members []*member) *member {
	m := &member{name: "frontend", url: freeURLs(1)[0], dir: filepath.Join(folder, "frontend"), tokens: members[0].tokens}
	var servers []string
	for _, server := range members {
		servers = append(servers, strings.TrimPrefix(server.peerURL, "http://"))
	}
	// A call waits for as long as one at a member does.
	settings := fmt.Sprintf("[FrontEnd]\nport = %s\nrequest_timeout_ms = %d\n", strings.TrimPrefix(m.url, "http://127.0.0.1:"), patience.Milliseconds())
	if err := os.WriteFile(m.dir+".ini", []byte(settings), 0o644); err != nil {
		end(2, "%v", err)
	}
	m.args = []string{program, "--config", m.dir + ".ini", "--servers", strings.Join(servers, ","), "--secret", filepath.Join(members[0].dir, "secret")}
	m.conn = dial(m.url).ActiveConnection()
	everyMember = append(everyMember, m)
	m.start()
	m.await()
	return m
}

// freeURLs stays below the ports of outgoing connections, which could take the port of a member that is down.
func freeURLs(count int) (urls []string) {
	for tries := 0; len(urls) < count && tries < 2000; tries++ {
		nextPort++
		if l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", nextPort)); err == nil {
			urls = append(urls, "http://"+l.Addr().String())
			l.Close()
		}
	}
	if len(urls) < count {
		end(2, "no free ports")
	}
	return urls
}

var nextPort = 20000 + os.Getpid()%500*20

func dial(url string, more ...grpc.DialOption) *clientv3.Client {
	quick := grpc.ConnectParams{MinConnectTimeout: 5 * time.Second,
		Backoff: backoff.Config{BaseDelay: 20 * time.Millisecond, Multiplier: 1.3, MaxDelay: 200 * time.Millisecond}}
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{url}, Logger: zap.NewNop(),
		DialOptions: append(more, grpc.WithConnectParams(quick),
			grpc.WithDefaultCallOptions(grpc.WaitForReady(true), grpc.MaxCallRecvMsgSize(math.MaxInt32)))})
	if err != nil {
		end(2, "%v", err)
	}
	return client
}

func (m *member) start() {
	log, err := os.OpenFile(m.dir+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		end(2, "%v", err)
	}
	defer log.Close()
	command := exec.Command(m.args[0], m.args[1:]...)
	command.Stdout, command.Stderr, command.Dir = log, log, folder
	if err := command.Start(); err != nil {
		end(2, "%v", err)
	}
	exited := make(chan struct{})
	m.process, m.exited = command.Process, exited
	m.up.Store(true)
	go func() {
		err := command.Wait()
		m.exitError = err
		unasked := m.up.Load() && !m.mayEnd.Load()
		close(exited)
		if unasked {
			fail("%s has ended by itself (%v):\n%s", m.name, err, m.logTail())
		}
	}()
}

func (m *member) stop(signal syscall.Signal) {
	m.up.Store(false)
	m.process.Signal(signal)
	select {
	case <-m.exited:
	case <-time.After(patience):
		fail("%s does not end after %v", m.name, signal)
	}
}

// await returns when the member has applied everything that was acknowledged.
func (m *member) await() {
	var err error
	for until := time.Now().Add(patience); time.Now().Before(until); time.Sleep(50 * time.Millisecond) {
		if _, err = m.root().call(&pb.RangeRequest{Key: []byte("-")}); err == nil {
			return
		}
	}
	fail("%s does not serve reads: %v\n%s", m.name, err, m.logTail())
}

func (m *member) leads() bool {
	response, err := m.root().call(&pb.StatusRequest{})
	status, _ := response.(*pb.StatusResponse)
	return err == nil && status.Leader == status.Header.MemberId
}

func (m *member) logTail() string {
	text, _ := os.ReadFile(m.dir + ".log")
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return strings.Join(lines[max(0, len(lines)-4):], "\n")
}

// usage is for reading only: it shows leaks, and judges nothing.
func (m *member) usage() string {
	var disk int64
	filepath.WalkDir(m.dir, func(_ string, entry fs.DirEntry, err error) error {
		if err == nil {
			if info, err := entry.Info(); err == nil {
				disk += info.Size()
			}
		}
		return nil
	})
	descriptors, _ := os.ReadDir(fmt.Sprintf("/proc/%d/fd", m.process.Pid))
	var pages, resident int64
	statm, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", m.process.Pid))
	fmt.Sscan(string(statm), &pages, &resident)
	return fmt.Sprintf("%s: %d MB on disk, %d MB of memory, %d descriptors", m.name, disk>>20, resident>>8, len(descriptors))
}
