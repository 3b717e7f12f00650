// The step that measures what a standby costs its source. tests/bench/README.md has the method.
package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	"raftkv/tests/harness/launcher"
)

const (
	costBound      = 1.5
	clientPutEvery = 2 * time.Millisecond
)

// sourceCost is what the source and its client show in one situation.
type sourceCost struct {
	situation                        string
	seconds, p99Ms, longestMs, cores float64
	anonymousMB, residentMB          float64
	snapshots                        int
}

// costTrial has a source, and what stands for a second machine: other cores, and a directory in memory.
type costTrial struct {
	following
	otherCores, otherDirectory string
	costs                      []sourceCost
}

func followCost(program, directory string) []goal {
	own, other := splitCores()
	// The source inherits these cores.
	pinSelf(own)
	defer pinSelf(own + "," + other)
	c := &costTrial{otherCores: other, otherDirectory: must(os.MkdirTemp(*memoryDir, "standby"))}
	defer os.RemoveAll(c.otherDirectory)
	c.source = launch(directory, filepath.Join(*tools, "etcd"), 1)
	cluster := launcher.New(configure(c.otherDirectory, program, 1))
	member := cluster.Members[0]
	member.Args = c.elsewhere(member.Args...)
	c.standby = serve(cluster)
	run := c.standby.commandLine("follow", "run", c.source.Addresses(), "--temp-dir", c.otherDirectory, "--compare-every", "1s")
	c.follower = launcher.NewProcess(c.otherDirectory, "agent", c.elsewhere(run...)...)
	defer c.end()
	c.startAgent()
	c.stopAgent(syscall.SIGTERM)
	fill(c.source)
	c.source.insistOnSuccess()
	syscall.Sync()

	span := 4 * *loadFor
	// Meanwhile etcd frees the memory of the filling, which would raise the bound.
	c.measure("no standby", func() { time.Sleep(span) })
	c.measure("`etcdctl snapshot save`", func() { c.saveSnapshots(span) })
	c.measure("the standby is "+dataSize()+" behind", c.startAgent)
	agentMB := c.follower.MemoryMB("VmHWM")
	c.measure("the standby follows and compares", func() { time.Sleep(span) })
	c.measure("the agent restarts in a loop", func() { c.restartAgent(span) })
	c.measure("the standby is unreachable, and returns", func() { c.suspend(member.Process, span) })
	c.measure("the agent is paused, and goes on", func() { c.suspend(c.follower, span/2) })
	c.measure("the standby is full", func() {
		member.Kill()
		member.Args = append(member.Args, "--quota-backend-bytes", fmt.Sprint(*keys**valueSize/2+1))
		must(0, member.Start())
		await(member.Process, time.Second, c.isFull)
		time.Sleep(span)
	})
	loads := strings.Count(c.follower.Output(), "the snapshot is loaded") - 1
	return append(costGoals(c.costs[0], c.costs[1], c.costs[2:]),
		goal{"memory of the agent that catches up " + dataSize(), "≤ 300 MB", fmt.Sprint(agentMB, " MB"), agentMB <= 300},
		goal{"times that the standby's data was replaced", "0", fmt.Sprint(loads), loads == 0})
}

// splitCores returns two halves of the cores of this process, as lists for taskset.
func splitCores() (first, second string) {
	var allowed unix.CPUSet
	must(0, unix.SchedGetaffinity(0, &allowed))
	var cores []string
	for core := 0; len(cores) < allowed.Count(); core++ {
		if allowed.IsSet(core) {
			cores = append(cores, fmt.Sprint(core))
		}
	}
	if len(cores) < 2 {
		refuse("the step follow-cost needs two cores")
	}
	return strings.Join(cores[:len(cores)/2], ","), strings.Join(cores[len(cores)/2:], ",")
}

func pinSelf(cores string) {
	must(exec.Command("taskset", "--all-tasks", "--cpu-list", "--pid", cores, fmt.Sprint(os.Getpid())).Output())
}

func (c *costTrial) elsewhere(command ...string) []string {
	return append([]string{"taskset", "--cpu-list", c.otherCores}, command...)
}

// measure runs the client for as long as the situation lasts. A put counts from when it was due, so a stall shows in all puts that it delays.
func (c *costTrial) measure(situation string, last func()) {
	source := c.source.Members[0]
	cost := sourceCost{situation: situation}
	snapshots, cpu, began := c.servedSnapshots(), must(source.CPUTime()), time.Now()
	var lock sync.Mutex
	var latencies []float64
	stopClient := c.source.repeat(64, func(ctx context.Context, _, i int) error {
		due := began.Add(time.Duration(i) * clientPutEvery)
		time.Sleep(time.Until(due))
		_, err := c.source.client.Put(ctx, fmt.Sprint("/client/", i%1000), noise[i%(1<<20):][:smallValue])
		lock.Lock()
		defer lock.Unlock()
		latencies = append(latencies, time.Since(due).Seconds()*1000)
		return err
	})
	stopSampling := c.source.paced(20, 1, func(context.Context, int) error {
		cost.anonymousMB = max(cost.anonymousMB, float64(source.MemoryMB("RssAnon")))
		cost.residentMB = max(cost.residentMB, float64(source.MemoryMB("VmRSS")))
		return nil
	})
	last()
	stopClient()
	stopSampling()
	c.source.insistOnSuccess()
	cost.seconds = time.Since(began).Seconds()
	cost.cores = (must(source.CPUTime()) - cpu).Seconds() / cost.seconds
	cost.p99Ms, cost.longestMs = p99(latencies), slices.Max(latencies)
	cost.snapshots = c.servedSnapshots() - snapshots
	c.costs = append(c.costs, cost)
	fmt.Fprintf(os.Stderr, "%s: %.0f s\n", situation, cost.seconds)
}

// servedSnapshots returns the source's own count.
func (c *costTrial) servedSnapshots() (count int) {
	response := must(http.Get(c.source.Members[0].ClientURL + "/metrics"))
	defer response.Body.Close()
	for line := range strings.Lines(string(must(io.ReadAll(response.Body)))) {
		if strings.HasPrefix(line, `grpc_server_started_total{grpc_method="Snapshot"`) {
			must(fmt.Sscan(strings.Fields(line)[1], &count))
		}
	}
	return count
}

func (c *costTrial) saveSnapshots(span time.Duration) {
	file := filepath.Join(c.otherDirectory, "snapshot.db")
	line := c.elsewhere(filepath.Join(*tools, "etcdctl"), "--endpoints", c.source.Addresses(), "snapshot", "save", file)
	for end := time.Now().Add(span); time.Now().Before(end); {
		must(exec.Command(line[0], line[1:]...).Output())
	}
	must(0, os.Remove(file))
}

// startAgent returns when the standby has caught up.
func (c *costTrial) startAgent() {
	must(0, c.follower.Start())
	c.awaitCurrent()
}

func (c *costTrial) stopAgent(signal syscall.Signal) {
	c.follower.Stop(signal)
	<-c.follower.Exited()
}

// awaitCurrent returns when a put arrives at the standby within half a second.
func (c *costTrial) awaitCurrent() {
	await(c.follower, 0, func() bool {
		revision := must(c.source.client.Put(context.Background(), "current", "")).Header.Revision
		time.Sleep(500 * time.Millisecond)
		status := c.standbyStatus()
		return status != nil && status.Header.Revision >= revision
	})
}

// restartAgent stops and kills the agent in turn, each time as soon as it has caught up.
func (c *costTrial) restartAgent(span time.Duration) {
	for end := time.Now().Add(span); time.Now().Before(end); {
		for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
			c.stopAgent(signal)
			c.startAgent()
		}
	}
}

func (c *costTrial) suspend(process *launcher.Process, span time.Duration) {
	must(0, process.Signal(syscall.SIGSTOP))
	time.Sleep(span)
	must(0, process.Signal(syscall.SIGCONT))
	c.awaitCurrent()
}

func (c *costTrial) isFull() bool {
	status := c.standbyStatus()
	return status != nil && strings.Contains(fmt.Sprint(status.Errors), "NOSPACE")
}

// standbyStatus returns nil if the standby does not answer.
func (c *costTrial) standbyStatus() *etcd.StatusResponse {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	status, _ := c.standby.client.Status(ctx, c.standby.Members[0].ClientURL)
	return status
}

// costGoals prints a table in Markdown, and returns a goal for each situation.
func costGoals(alone, saving sourceCost, situations []sourceCost) (goals []goal) {
	fmt.Fprintln(os.Stderr, "\n| situation | seconds | snapshots | 99th percentile, ms | longest put, ms | CPU, % of a core | anonymous MB | resident MB | verdict |")
	fmt.Fprintln(os.Stderr, strings.Repeat("| --- ", 9)+"|")
	printCost(alone, saving, "")
	printCost(saving, saving, "")
	for _, cost := range situations {
		latency := cost.p99Ms / saving.p99Ms
		// The resident memory also has the pages of the file that reads have mapped. A snapshot caches the same pages without mapping them.
		memory := cost.anonymousMB / saving.anonymousMB
		isMet := max(latency, memory) <= costBound
		printCost(cost, saving, map[bool]string{true: "met", false: "**missed**"}[isMet])
		what := "99th percentile and anonymous memory of the source, beside those during a snapshot, while " + cost.situation
		goals = append(goals, goal{what, fmt.Sprint("≤ ", costBound), fmt.Sprintf("%.2f and %.2f", latency, memory), isMet})
	}
	fmt.Fprintln(os.Stderr)
	return goals
}

func printCost(cost, saving sourceCost, verdict string) {
	cell := func(decimals int, value, base float64) string {
		return fmt.Sprintf("%.*f (%.2f)", decimals, value, value/base)
	}
	cells := []string{
		cost.situation,
		fmt.Sprintf("%.0f", cost.seconds),
		fmt.Sprint(cost.snapshots),
		cell(1, cost.p99Ms, saving.p99Ms),
		cell(0, cost.longestMs, saving.longestMs),
		cell(0, 100*cost.cores, 100*saving.cores),
		cell(0, cost.anonymousMB, saving.anonymousMB),
		cell(0, cost.residentMB, saving.residentMB),
		verdict,
	}
	fmt.Fprintln(os.Stderr, "|", strings.Join(cells, " | "), "|")
}
