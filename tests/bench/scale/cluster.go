package main

import (
	"context"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const members = 3

// newcomer is the member that the step "join" adds.
const newcomer = members

// cluster is three members on loopback, started with etcd's flags.
type cluster struct {
	program, directory string
	lock               sync.Mutex
	processes          [members + 1]*exec.Cmd
}

// ports are free, so that no step reaches another cluster. They lie below the ports of outgoing connections, one of which
// could take the port of a member that restarts.
var ports = func() (free []int) {
	for port := 20_000 + rand.IntN(10_000); len(free) < 2*(members+1); port++ {
		if listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port)); err == nil {
			listener.Close()
			free = append(free, port)
		}
	}
	return free
}()

func clientURL(member int) string { return fmt.Sprint("http://127.0.0.1:", ports[2*member]) }
func peerURL(member int) string   { return fmt.Sprint("http://127.0.0.1:", ports[2*member+1]) }

func connect(to ...int) *etcd.Client {
	var urls []string
	for _, member := range to {
		urls = append(urls, clientURL(member))
	}
	return must(etcd.New(etcd.Config{Endpoints: urls, Logger: zap.NewNop()}))
}

func (c *cluster) start(member int) {
	name := fmt.Sprint("m", member)
	peers, state := "m0="+peerURL(0)+",m1="+peerURL(1)+",m2="+peerURL(2), "new"
	if member == newcomer {
		peers, state = peers+","+name+"="+peerURL(member), "existing"
	}
	process := exec.Command(c.program, "--name", name, "--data-dir", filepath.Join(c.directory, name),
		"--listen-client-urls", clientURL(member), "--advertise-client-urls", clientURL(member),
		"--listen-peer-urls", peerURL(member), "--initial-advertise-peer-urls", peerURL(member),
		"--initial-cluster", peers, "--initial-cluster-state", state,
		"--quota-backend-bytes", "68719476736", "--log-level", "error")
	process.Stderr = os.Stderr
	if !*verbose {
		process.Stderr = nil
	}
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(0, process.Start())
	c.lock.Lock()
	defer c.lock.Unlock()
	c.processes[member] = process
}

func (c *cluster) kill(member int) {
	_ = c.processes[member].Process.Kill()
	_ = c.processes[member].Wait()
}

// await returns when the member answers a linearizable read.
func await(member int) {
	for end := time.Now().Add(5 * time.Minute); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		client := connect(member)
		ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
		_, err := client.Get(ctx, "ready")
		cancel()
		client.Close()
		if err == nil {
			return
		}
	}
	panic(fmt.Sprint("no answer from member ", member))
}

func leader(client *etcd.Client) (member int, term uint64) {
	for try := 0; try < 600; try++ {
		ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
		status, err := client.Status(ctx, clientURL(try%members))
		cancel()
		if err == nil && status.Leader == status.Header.MemberId {
			return try % members, status.RaftTerm
		}
		time.Sleep(50 * time.Millisecond)
	}
	panic("no leader")
}

// memoryMB is the largest value of a field of /proc/PID/status among the members.
func (c *cluster) memoryMB(field string) (most int) {
	c.lock.Lock()
	defer c.lock.Unlock()
	for _, process := range c.processes {
		if process == nil {
			continue
		}
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", process.Process.Pid))
		_, rest, _ := strings.Cut(string(text), field+":")
		var kB int
		_, _ = fmt.Sscan(rest, &kB)
		most = max(most, kB>>10)
	}
	return most
}

func (c *cluster) diskBytes(member int) (size int64) {
	_ = filepath.Walk(filepath.Join(c.directory, fmt.Sprint("m", member)), func(_ string, file fs.FileInfo, err error) error {
		if err == nil {
			size += file.Size()
		}
		return nil
	})
	return size
}
