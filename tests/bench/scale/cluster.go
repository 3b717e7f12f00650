package main

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"
)

const members = 3

// newcomer is the member that the step "join" adds.
const newcomer = members

// cluster is members on loopback, started with etcd's flags. Two clusters can run at once if their members have different numbers.
type cluster struct {
	program, directory string
	first, size        int
	flags              []string
	proxies            map[int]string // The URLs at which members are reached, if not their own.
	lock               sync.Mutex
	processes          [2 * members]*exec.Cmd
}

// ports are free, so that no step reaches another cluster. They lie below the ports of outgoing connections, one of which
// could take the port of a member that restarts.
var ports = func() (free []int) {
	for port := 20_000 + rand.IntN(10_000); len(free) < 4*members; port++ {
		if listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port)); err == nil {
			listener.Close()
			free = append(free, port)
		}
	}
	return free
}()

func clientURL(member int) string { return urlOf(ports[2*member]) }
func peerURL(member int) string   { return urlOf(ports[2*member+1]) }

func urlOf(port int) string {
	if *withTLS {
		return fmt.Sprint("https://127.0.0.1:", port)
	}
	return fmt.Sprint("http://127.0.0.1:", port)
}

func connect(to ...int) *etcd.Client {
	var urls []string
	for _, member := range to {
		urls = append(urls, clientURL(member))
	}
	return must(etcd.New(etcd.Config{Endpoints: urls, Logger: zap.NewNop(), TLS: clientTLS}))
}

// launch starts a new cluster in a new directory within parent.
func launch(c *cluster, parent string) *trial {
	c.directory = must(os.MkdirTemp(parent, "cluster"))
	return c.serve()
}

// serve returns when all members answer.
func (c *cluster) serve() *trial {
	for _, member := range c.numbers() {
		c.start(member)
	}
	for _, member := range c.numbers() {
		c.await(member)
	}
	t := &trial{cluster: c, client: connect(c.numbers()...)}
	t.firstError.Store("")
	return t
}

// end kills the members, and removes their files.
func (t *trial) end() {
	t.client.Close()
	for _, member := range t.numbers() {
		t.kill(member)
	}
	must(0, os.RemoveAll(t.directory))
}

func (c *cluster) numbers() (all []int) {
	for i := range c.size {
		all = append(all, c.first+i)
	}
	return all
}

// addresses returns the value of --address.
func (c *cluster) addresses() string {
	var addresses []string
	for _, member := range c.numbers() {
		addresses = append(addresses, strings.TrimPrefix(clientURL(member), "http://"))
	}
	return strings.Join(addresses, ",")
}

func (c *cluster) start(member int) {
	name := fmt.Sprint("m", member)
	numbers, state := c.numbers(), "new"
	if !slices.Contains(numbers, member) {
		numbers, state = append(numbers, member), "existing"
	}
	var peers []string
	for _, peer := range numbers {
		peers = append(peers, fmt.Sprint("m", peer, "=", cmp.Or(c.proxies[peer], peerURL(peer))))
	}
	process := exec.Command(c.program, "--name", name, "--data-dir", filepath.Join(c.directory, name),
		"--listen-client-urls", clientURL(member), "--advertise-client-urls", clientURL(member),
		"--listen-peer-urls", peerURL(member), "--initial-advertise-peer-urls", cmp.Or(c.proxies[member], peerURL(member)),
		"--initial-cluster", strings.Join(peers, ","), "--initial-cluster-state", state,
		"--quota-backend-bytes", "68719476736", "--log-level", "error")
	process.Args = append(process.Args, c.flags...)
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
func (c *cluster) await(member int) {
	for end := time.Now().Add(5 * time.Minute); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if strings.HasPrefix(statusField(c.processes[member], "State"), "Z") {
			panic(fmt.Sprint("member ", member, " has ended: -v shows why"))
		}
		client := connect(member)
		ctx, cancel := context.WithTimeout(context.Background(), c.patience())
		_, err := client.Get(ctx, "ready")
		cancel()
		client.Close()
		if err == nil {
			return
		}
	}
	panic(fmt.Sprint("no answer from member ", member))
}

// patience is how long await waits for one answer.
func (c *cluster) patience() time.Duration {
	if c.proxies != nil {
		return 3 * time.Second
	}
	return 300 * time.Millisecond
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
		if process != nil {
			most = max(most, statusMB(process, field))
		}
	}
	return most
}

// statusField returns /proc/PID/status from the value of a field on.
func statusField(process *exec.Cmd, field string) string {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", process.Process.Pid))
	_, rest, _ := strings.Cut(string(text), field+":")
	return strings.TrimSpace(rest)
}

func statusMB(process *exec.Cmd, field string) int {
	var kB int
	_, _ = fmt.Sscan(statusField(process, field), &kB)
	return kB >> 10
}

// cpuTimes returns what each member has used so far. It reads the clocks of the processes, because /proc counts in steps of 10 ms.
func (c *cluster) cpuTimes() (times []time.Duration) {
	for _, member := range c.numbers() {
		var used unix.Timespec
		clock := ^int32(c.processes[member].Process.Pid)<<3 | 2 // As in clock_getcpuclockid(3).
		must(0, unix.ClockGettime(clock, &used))
		times = append(times, time.Duration(used.Nano()))
	}
	return times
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
