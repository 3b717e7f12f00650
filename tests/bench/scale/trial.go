package main

import (
	"context"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"raftkv/tests/harness/launcher"
)

const members = 3

const startTimeout = 5 * time.Minute

// trial is a running cluster, and what the current step has measured at it.
type trial struct {
	*launcher.Cluster
	newcomer   atomic.Pointer[launcher.Member] // The member that the step "join" adds.
	client     *etcd.Client
	began      time.Time // A step resets it after its preparation.
	failed     atomic.Int64
	firstError atomic.Value
	figures    []figure
	isFilled   bool
	keys       int // -keys, until the step "grow" adds more.

	yield           func()     // Lets the other clusters run; nil if there are none.
	turn            sync.Mutex // Held during the turns of the other clusters, and during a put of the bystander.
	bystanderServed time.Time  // Guarded by turn.
}

// configure describes a cluster in a new directory within parent.
func configure(parent, program string, size int, flags ...string) launcher.Config {
	program = must(filepath.Abs(must(exec.LookPath(program))))
	config := launcher.Config{
		Command:   append([]string{program, "--quota-backend-bytes", "68719476736", "--log-level", "error"}, flags...),
		Directory: must(os.MkdirTemp(parent, "cluster")),
		Prefix:    "m",
		Size:      size,
		TLS:       clientTLS,
	}
	if *verbose {
		config.Echo = os.Stderr
	}
	return config
}

// launch starts a new cluster in a new directory within parent.
func launch(parent, program string, size int, flags ...string) *trial {
	return serve(launcher.New(configure(parent, program, size, flags...)))
}

// serve returns when all members answer, and say that they are ready.
func serve(c *launcher.Cluster) *trial {
	must(0, c.Start())
	must(0, c.AwaitReady(startTimeout))
	for _, member := range c.Members {
		awaitReadyz(member)
	}
	t := &trial{Cluster: c, client: must(launcher.Connect(c.Members)), keys: *keys}
	t.firstError.Store("")
	return t
}

func awaitReadyz(member *launcher.Member) {
	client := http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{TLSClientConfig: clientTLS.Clone()}}
	defer client.CloseIdleConnections()
	must(0, member.Await(startTimeout, 100*time.Millisecond, func() bool {
		response, err := client.Get(member.ClientURL + "/readyz")
		return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
	}))
}

// end kills the members, and removes their files.
func (t *trial) end() {
	t.client.Close()
	t.Kill()
	must(0, os.RemoveAll(t.Directory))
}

// revive starts a member that was killed, and returns when it answers.
func (t *trial) revive(member int) {
	must(0, t.Members[member].Start())
	must(0, t.Members[member].AwaitReady(startTimeout))
}

func (t *trial) connect(to ...int) *etcd.Client {
	var chosen []*launcher.Member
	for _, member := range to {
		chosen = append(chosen, t.Members[member])
	}
	return must(launcher.Connect(chosen))
}

// commandLine returns a command of RaftKV that calls the cluster. It resolves the link named etcd, which would run a member.
func (t *trial) commandLine(arguments ...string) []string {
	program := must(filepath.EvalSymlinks(t.Command[0]))
	return slices.Concat([]string{program}, arguments, []string{"--address", t.Addresses()})
}

func (t *trial) startCommand(name string, arguments ...string) *launcher.Process {
	process := launcher.NewProcess(t.Directory, name, t.commandLine(arguments...)...)
	must(0, process.Start())
	return process
}

func (t *trial) leader() (member int, term uint64) {
	for try := range 600 {
		member = try % t.Size
		ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
		status, err := t.client.Status(ctx, t.Members[member].ClientURL)
		cancel()
		if err == nil && status.Leader == status.Header.MemberId {
			return member, status.RaftTerm
		}
		time.Sleep(50 * time.Millisecond)
	}
	panic("no leader")
}

// memoryMB returns the largest value of a field of /proc/PID/status among the members.
func (t *trial) memoryMB(field string) (most int) {
	if newcomer := t.newcomer.Load(); newcomer != nil {
		most = newcomer.MemoryMB(field)
	}
	for _, member := range t.Members {
		most = max(most, member.MemoryMB(field))
	}
	return most
}

// cpuTimes returns what each member has used so far.
func (t *trial) cpuTimes() (times []time.Duration) {
	for _, member := range t.Members {
		times = append(times, must(member.CPUTime()))
	}
	return times
}

// totalCPUTime returns what all members have used so far.
func (t *trial) totalCPUTime() (total time.Duration) {
	for _, used := range t.cpuTimes() {
		total += used
	}
	return total
}
