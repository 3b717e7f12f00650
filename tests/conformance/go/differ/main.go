// Command differ sends the same random calls to one etcd and to three members of RaftKV with a frontend, and compares all answers.
// Members are stopped, killed and paused meanwhile. With -follow, only etcd gets the calls, and RaftKV is its standby: see follow.go.
//
//	differ [-for DURATION] [-seed N] [-follow] [-etcd FILE] ETCD RAFTKV
//
// ETCD and RAFTKV are executables. The exit code is 1 for a difference, or a member that ends by itself, and 2 if the test could not
// run. The order of the calls in a burst depends on timing, so only the calls before the first burst are always the same for a seed.
//
// Every field of the answers is compared. The member that is called is never stopped, so no call may fail. A run takes
// a minute unless -for is given, and prints its seed, which is random without -seed. `make conformance` runs it for a
// minute with seed 1, and `make soak` for five minutes with a new seed.
//
//   - Keys and leases. Puts, ranges, nested transactions and compactions, some with invalid arguments. The calls of a
//     burst run at RaftKV all at once, and then at etcd in the order of their revisions.
//   - Watches replay old revisions, or stay open for long and move from member to member. Some read slowly.
//   - Expiry. A short lease must end with its keys and events, and not early, while a renewed one stays.
//   - Users. Users and roles change, authentication is enabled and disabled, and users call with and without rights or
//     valid tokens.
//   - Locks and elections. Clients wait, give up, lose their leases, proclaim, observe and resign.
//   - Short deadlines. A call must get etcd's answer or expire, and must not expire early. Some calls with 10 ms must be
//     served.
//   - Habits, on a second pair of clusters whose tokens expire soon. A held lock is tried again and again with one lease.
//     A client logs in once, and outlives its token's lifetime and the leader.
//   - JSON. About one call in seven goes through the gateway, and must get the same status and JSON value.
//   - `HashKV` is compared with etcd before the first compaction, and among the members afterwards.
//
// A difference prints the call and both answers, and keeps the data and logs. The test cannot run if, for example, the
// machine stalls for longer than a lease. Where etcd has a bug, a comment says what is not compared.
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
