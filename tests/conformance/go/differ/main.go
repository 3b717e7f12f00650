// Command differ sends the same random calls to one etcd and to three members of RaftKV with a frontend, and compares all answers.
// Members are stopped, killed and paused meanwhile. With -follow, only etcd gets the calls, and RaftKV is its standby: see follow.go.
//
//	differ [-for DURATION] [-seed N] [-follow] [-etcd FILE] ETCD RAFTKV
//
// ETCD and RAFTKV are executables. The exit code is 1 for a difference, or a member that ends by itself, and 2 if the test could not
// run. The order of the calls in a burst depends on timing, so only the calls before the first burst are always the same for a seed.
package main

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"raftkv/tests/harness/launcher"
)

const patience = 60 * time.Second

var (
	seed      = flag.Uint64("seed", rand.Uint64N(1e9), "of the generator; the default is random")
	duration  = flag.Duration("for", time.Minute, "take no more steps after this time")
	faults    = flag.Bool("faults", true, "stop, kill and pause members")
	keep      = flag.Bool("keep", false, "keep the data and the logs; after a difference they are kept anyway")
	follows   = flag.Bool("follow", false, "compare a standby with the etcd that it follows")
	otherEtcd = flag.String("etcd", "", "an executable to use in place of ETCD")

	folder   string
	step     atomic.Int64
	ending   sync.Mutex
	counts   = map[string]int{}
	counting sync.Mutex
)

func main() {
	flag.Parse()
	debug.SetGCPercent(400)
	if flag.NArg() != 2 {
		end(2, "usage: differ [-for DURATION] [-seed N] [-follow] [-etcd FILE] ETCD RAFTKV")
	}
	fmt.Println("seed", *seed)
	etcd, _ := filepath.Abs(cmp.Or(*otherEtcd, flag.Arg(0)))
	raftkv, _ := filepath.Abs(flag.Arg(1))
	var err error
	if folder, err = os.MkdirTemp("", "differ"); err != nil {
		end(2, "%v", err)
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	go func() { end(2, "%v", <-signals) }()

	run := compareAnswers
	if *follows {
		run = compareStandby
	}
	revision := run(etcd, raftkv)
	counting.Lock()
	for _, what := range slices.Sorted(maps.Keys(counts)) {
		fmt.Printf("%9d %s\n", counts[what], what)
	}
	end(0, "no difference in %d steps of seed %d, up to revision %d", step.Load(), *seed, revision)
}

// compareAnswers returns the last revision.
func compareAnswers(etcd, raftkv string) int64 {
	t := newTest(etcd, raftkv)
	t.begin()
	for until := time.Now().Add(*duration); time.Now().Before(until); {
		if step.Add(1)%1000 == 0 {
			fmt.Println("step", step.Load(), "revision", t.revision)
		}
		t.step()
	}
	t.finish()
	for _, m := range append(t.ours, t.frontend) {
		fmt.Println(m.usage())
	}
	return t.revision
}

func count(what string, n int) {
	counting.Lock()
	defer counting.Unlock()
	counts[what] += n
}

// eventually fails with `problem` unless the condition comes to hold.
func eventually(problem string, holds func() bool) {
	for until := time.Now().Add(2 * patience); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(until) {
			fail("%s", problem)
		}
	}
}

func fail(format string, args ...any) {
	// A member that is ending explains more than the call that has failed because of it.
	if !strings.Contains(format, "ended by itself") {
		time.Sleep(time.Second)
	}
	end(1, "%s\nDIFFERENCE at step %d of seed %d; files: %s", fmt.Sprintf(format, args...), step.Load(), *seed, folder)
}

func end(code int, format string, args ...any) {
	ending.Lock()
	fmt.Printf(format+"\n", args...)
	launcher.KillAll()
	if code != 1 && !*keep {
		os.RemoveAll(folder)
	}
	os.Exit(code)
}
