// Command scale puts three members through the work of a large installation, with etcd's Go client.
//
//	scale [-keys 250000] [-value 4096] [-only fill,list | -all] [-tls] PROGRAM...
//
// A PROGRAM is etcd, or a link named etcd to raftkv. Several programs take turns, as turns.go describes.
// Values are random bytes, like encrypted or compressed objects.
// Each step prints a line of JSON for each program, from which ../scale.ts makes a table: its time, failed calls, elections, the longest wait of a bystander that writes every 20 ms,
// the peak memory of the largest member (anonymous, and with mapped files), and the disk space of one member.
// With -tools, the first PROGRAM is RaftKV, and the steps of goals.go follow. They print figures with bounds.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"raftkv/tests/harness/launcher"
)

var (
	keys      = flag.Int("keys", 250_000, "number of keys")
	valueSize = flag.Int("value", 4096, "bytes of a value")
	only      = flag.String("only", "", "run only these steps")
	all       = flag.Bool("all", false, "run the slow steps, too")
	growth    = flag.Int("grow", 1, "the step grow multiplies the keys by this")
	settle    = flag.Duration("settle", time.Minute, "how long the step reclaim waits for disk space")
	withTLS   = flag.Bool("tls", false, "client certificates on both ports, as kubeadm sets them up; leaves out the steps with goals")
	verbose   = flag.Bool("v", false, "show the errors that members log, and the slow calls of the steady load")
	steadyFor = flag.Duration("steady", 45*time.Second, "how long each of the two halves of the steady load lasts")

	tools       = flag.String("tools", "", "the directory of etcd, etcdctl and etcdutl; without it, the steps with goals are left out")
	bun         = flag.String("bun", "bun", "the executable of Bun, for the step accounting-memory")
	scripts     = flag.String("scripts", "..", "the directory of accounting-memory.ts")
	memoryDir   = flag.String("memory", "/dev/shm", "a directory in memory, for the standby of the step follow-cost")
	earlier     = flag.String("earlier", "", "an executable of RaftKV without times and authors, for the step stamps")
	loadFor     = flag.Duration("load", 5*time.Second, "how long the steps throughput, frontend, lost, stamps, agent-cpu, accounting, limited and follow-lag load a cluster; a situation of follow-cost lasts four times as long")
	laterWrites = flag.Int("later", 100_000, "puts after the first base, in the steps restore and agent-memory")
	quietFor    = flag.Duration("quiet", 15*time.Second, "how long the step quiet waits")
	endureFor   = flag.Duration("endure", time.Hour, "how long the step endurance lasts; it runs only with -only")
)

type result struct {
	Program                           int // The position among the arguments.
	Step, Note                        string
	Seconds, LongestWait              float64
	Failed, Elections                 int
	AnonymousMB, ResidentMB, OnDiskMB int
	Figures                           []figure `json:",omitempty"`
}

// figure is a result of a step whose time says nothing.
type figure struct {
	Unit         string
	Value        float64
	IsMoreBetter bool
	// Bursts has the value in each burst. The bursts of two programs at the same position form a pair.
	Bursts []float64 `json:",omitempty"`
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func measure(t *trial, s step) result {
	r := result{Step: s.name}
	if s.needsKeys && !t.isFilled {
		fill(t)
	}
	t.figures = nil
	_, term := t.leader()
	t.failed.Store(0)
	t.firstError.Store("")
	stopWatching := t.watchMemory()
	running, stop := context.WithCancel(context.Background())
	var bystander sync.WaitGroup
	if !s.isQuiet {
		t.bystanderServed = time.Now()
		bystander.Go(func() { r.LongestWait = t.longestWait(running).Seconds() })
	}
	t.began = time.Now()
	r.Note = s.run(t)
	r.Seconds = time.Since(t.began).Seconds()
	time.Sleep(time.Second)
	stop()
	bystander.Wait()
	r.AnonymousMB, r.ResidentMB = stopWatching()
	_, termAfter := t.leader()
	r.Elections, r.Failed, r.OnDiskMB = int(termAfter-term), int(t.failed.Load()), int(t.Members[0].DiskBytes()>>20)
	r.Figures = t.figures
	r.Note = strings.TrimSpace(r.Note + " " + t.firstError.Load().(string))
	return r
}

// longestWait puts a key every 20 ms during the cluster's turns, and returns the longest time between two answers.
func (t *trial) longestWait(running context.Context) (longest time.Duration) {
	bystander := t.connect(0, 1, 2)
	defer bystander.Close()
	for ; running.Err() == nil; time.Sleep(20 * time.Millisecond) {
		t.turn.Lock()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		_, err := bystander.Put(ctx, "bystander", "x")
		cancel()
		longest = max(longest, time.Since(t.bystanderServed))
		if err == nil {
			t.bystanderServed = time.Now()
		}
		t.turn.Unlock()
	}
	return longest
}

// chosenSteps ends the process if the flags are invalid.
func chosenSteps() (chosen []step, goals []goalStep) {
	var names []string
	wanted := strings.FieldsFunc(*only, func(r rune) bool { return r == ',' })
	for _, s := range steps {
		names = append(names, s.name)
		if slices.Contains(wanted, s.name) || len(wanted) == 0 && (*all || !s.isSlow) {
			chosen = append(chosen, s)
		}
	}
	for _, s := range goalSteps {
		names = append(names, s.name)
		if *withTLS && slices.Contains(wanted, s.name) {
			refuse("the step %s does not run with -tls", s.name)
		}
		isWanted := slices.Contains(wanted, s.name) || len(wanted) == 0 && s.name != "endurance" && s.name != "small-memory"
		if *tools == "" || *withTLS || !isWanted {
			continue
		}
		if _, err := os.Stat(*earlier); s.name != "stamps" || err == nil {
			goals = append(goals, s)
		} else if len(wanted) > 0 || *earlier != "" {
			refuse("the step stamps needs -earlier with an executable of RaftKV that records no times and authors")
		} else {
			fmt.Fprintln(os.Stderr, "The step stamps is left out, because it needs -earlier.")
		}
	}
	for _, name := range wanted {
		if !slices.Contains(names, name) {
			refuse("there is no step %q: choose from %s", name, strings.Join(names, ", "))
		}
	}
	if *keys < 1 || *valueSize < 0 || *valueSize > 1<<20 {
		refuse("-keys must be at least 1, and -value from 0 to %d", 1<<20)
	}
	if *loadFor <= 0 || *quietFor <= 0 || *laterWrites < 0 {
		refuse("-load and -quiet must be above 0, and -later at least 0")
	}
	if *steadyFor < time.Second || *endureFor < time.Second {
		refuse("-steady and -endure must be at least 1s")
	}
	if flag.NArg() == 0 {
		refuse("expected at least one program after the flags")
	}
	return chosen, goals
}

func refuse(format string, values ...any) {
	fmt.Fprintf(os.Stderr, format+"\n", values...)
	os.Exit(2)
}

// runSteps prints the results of steps that share one cluster of each program.
func runSteps(directory string, flags []string, prepare func(*launcher.Member) (undo func()), steps ...step) {
	// Writing back the files of a build or of the last clusters would delay the fsyncs of these.
	syscall.Sync()
	alternate(flag.NArg(), func(program int, yield func()) {
		cluster := launcher.New(configure(directory, flag.Arg(program), members, flags...))
		for _, member := range cluster.Members {
			undo := prepare(member)
			defer undo()
		}
		t := serve(cluster)
		defer t.end()
		t.yield = yield
		for _, s := range steps {
			r := measure(t, s)
			r.Program = program
			fmt.Println(string(must(json.Marshal(r))))
			t.passTurn()
		}
	})
}

func main() {
	flag.Parse()
	if *isSweep {
		os.Exit(sweep())
	}
	chosen, goals := chosenSteps()
	directory := must(os.MkdirTemp("", "scale"))
	defer os.RemoveAll(directory)
	var flags []string
	if *withTLS {
		flags = makeCertificates(directory)
	}
	if shared := slices.DeleteFunc(slices.Clone(chosen), func(s step) bool { return s.prepare != nil }); len(shared) > 0 {
		runSteps(directory, flags, unchanged, shared...)
	}
	for _, s := range chosen {
		if s.prepare != nil {
			runSteps(directory, flags, s.prepare, s)
		}
	}
	for _, s := range goals {
		own := must(os.MkdirTemp(directory, s.name))
		for _, g := range s.run(flag.Arg(0), own) {
			fmt.Println(string(must(json.Marshal(g))))
		}
		must(0, os.RemoveAll(own))
	}
}
