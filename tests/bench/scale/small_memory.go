package main

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"

	"raftkv/tests/harness/launcher"
)

const (
	smallMemoryBytes = 64 << 20
	smallMemoryKeys  = 10_000
	awayFor          = time.Minute
)

// withSmallMemory gives a member the memory limit of a small container. It needs root.
func withSmallMemory(member *launcher.Member) (undo func()) {
	return inCgroup(member, "memory", "memory.limit_in_bytes", "memory.max", smallMemoryBytes)
}

// inCgroup starts a member in a new control group with one limit, whose file has another name in each version of cgroups.
func inCgroup(member *launcher.Member, controller, fileV1, fileV2 string, limit int) (undo func()) {
	remove := must(member.InCgroup(controller, fileV1, fileV2, limit))
	return func() { must(0, remove()) }
}

// smallMemory keeps the steady load on members of 64 MiB while a follower is away and catches up, a learner gets a snapshot, and the leader crashes.
func smallMemory(program, directory string) []goal {
	cluster := launcher.New(configure(directory, program, members, "--log-level", "info"))
	learner := cluster.Newcomer()
	for _, member := range append(cluster.Members[:members:members], learner) {
		defer withSmallMemory(member)()
	}
	t := serve(cluster)
	defer t.end()
	defer learner.Kill()
	t.newcomer.Store(learner)
	stopWatching := t.watchMemory()
	load := newSteadyLoad(t, steadyRate, smallMemoryKeys)
	load.during(func() { time.Sleep(*steadyFor) })
	usual := percentile(load.puts, 99)

	leader, _ := t.leader()
	follower := t.Members[(leader+1)%members]
	follower.Kill()
	load.during(func() { time.Sleep(awayFor) })
	// The follower's own clients would wait for it.
	t.client.Close()
	t.client = t.connect(leader)
	began := time.Now()
	load.during(func() {
		must(0, follower.Start())
		must(0, follower.AwaitReady(startTimeout))
	})
	catchUp := fmt.Sprintf("%.1f s; 99 %% of the leader's puts took %.1f ms meanwhile, and %.1f ms before", time.Since(began).Seconds(), percentile(load.puts, 99), usual)
	t.client.Close()
	t.client = t.connect(0, 1, 2)

	load.during(func() {
		t.passThrough(learner)
		t.Members[leader].Stop(syscall.SIGKILL)
		<-t.Members[leader].Exited()
		t.revive(leader)
		time.Sleep(*steadyFor / 5)
	})
	anonymousMB, residentMB := stopWatching()
	line := t.commandLine("check")
	output, err := exec.Command(line[0], line[1:]...).CombinedOutput()
	measured := fmt.Sprintf("at most %d MB of anonymous and %d MB of resident memory", anonymousMB, residentMB)
	if err != nil {
		measured += "\n" + string(output)
	}
	return []goal{
		{"a follower's catch-up after a minute", "no snapshot", catchUp, !strings.Contains(follower.Output(), "snapshotReceiving")},
		{"members in cgroups of 64 MiB", "raftkv check passes", measured, err == nil},
	}
}

// passThrough adds a learner, waits until it has got a snapshot and serves, and removes it.
func (t *trial) passThrough(learner *launcher.Member) {
	id := t.addLearner(learner)
	must(0, learner.Start())
	must(0, learner.Await(startTimeout, 100*time.Millisecond, func() bool { return strings.Contains(learner.Output(), "installed") }))
	insist(func(ctx context.Context) error {
		_, err := t.client.MemberRemove(ctx, id)
		return err
	})
}

// watchMemory returns a function that ends the watching, and returns the most memory that a member has had.
func (t *trial) watchMemory() (stop func() (anonymousMB, residentMB int)) {
	running, cancel := context.WithCancel(context.Background())
	var anonymous, resident int
	var watcher sync.WaitGroup
	watcher.Go(func() {
		for ; running.Err() == nil; time.Sleep(50 * time.Millisecond) {
			anonymous = max(anonymous, t.memoryMB("RssAnon"))
			resident = max(resident, t.memoryMB("VmRSS"))
		}
	})
	return func() (int, int) {
		cancel()
		watcher.Wait()
		return anonymous, resident
	}
}
