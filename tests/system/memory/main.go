// Memory sends random mixes of heavy loads to three members and a frontend, each in a control group with little memory, while members
// crash, pause and catch up. It fails if a process is killed, an acknowledged write is lost, or a small client is not served. It needs root.
//
// With -methods, it overloads each method of the API instead (methods.go).
//
// A round of 8 s sends up to three heavy loads, and half of the rounds add a crash, a pause, a lagging member, a backup
// agent or a standby. The small client must be served within a minute of load, and every member must have the
// acknowledged writes. In a container, the program needs `--privileged --cgroupns=host`.
//
//	make build && cd tests
//	go run ./system/memory -limit 64 -for 20m -seed 7
//	go run ./system/memory -only json-writes@leader+swaps@follower+lag     # one round; loads.go and faults.go have the names
//
// Only cgroup v2 counts socket buffers, which the loads `json-writes` and `frozen-…` fill. The simulator does not model
// that memory.
//
// Each round prints the peak anonymous memory of the members and the frontend, and how its calls have ended. In a
// quarter of its seeds, the simulator gives each process a tiny budget, and checks that no call keeps waiting for it.
package main

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"raftkv/tests/harness/launcher"
)

var (
	program   = flag.String("program", "../dist/raftkv", "the executable of RaftKV")
	limitMiB  = flag.Int("limit", 64, "the memory of each process, in MiB")
	duration  = flag.Duration("for", 20*time.Minute, "how long rounds are begun")
	roundTime = flag.Duration("round", 8*time.Second, "how long the loads of a round run at least")
	seed      = flag.Uint64("seed", 0, "chooses the rounds; the default is random")
	only      = flag.String("only", "", "rounds to run instead of random ones, such as large-reads@leader+watches@frontend+lag,ranges@follower")
)

const startTimeout = time.Minute

// A round is a few loads and at most one fault, which all happen at once.
type round struct {
	loads []aimedLoad
	fault string
}

type aimedLoad struct{ name, target string }

var targets = []string{"leader", "follower", "frontend"}

func (r round) String() string {
	var parts []string
	for _, load := range r.loads {
		parts = append(parts, load.name+"@"+load.target)
	}
	if r.fault != "" {
		parts = append(parts, r.fault)
	}
	return strings.Join(parts, "+")
}

func parseRound(text string) (r round) {
	for part := range strings.SplitSeq(text, "+") {
		name, target, _ := strings.Cut(part, "@")
		switch {
		case loads[name] != nil && slices.Contains(targets, target):
			r.loads = append(r.loads, aimedLoad{name, target})
		case faults[part] != nil:
			r.fault = part
		default:
			panic(fmt.Sprintf("%q is neither LOAD@TARGET nor a fault", part))
		}
	}
	return r
}

func randomRound(random *rand.Rand) (r round) {
	pick := func(names []string) string { return names[random.IntN(len(names))] }
	for range 1 + random.IntN(3) {
		r.loads = append(r.loads, aimedLoad{pick(slices.Sorted(maps.Keys(loads))), pick(targets)})
	}
	if random.IntN(2) == 0 {
		r.fault = pick(slices.Sorted(maps.Keys(faults)))
	}
	return r
}

// plan yields the rounds of this run.
func plan(yield func(round) bool) {
	if *only != "" {
		for text := range strings.SplitSeq(*only, ",") {
			if !yield(parseRound(text)) {
				return
			}
		}
		return
	}
	random := rand.New(rand.NewPCG(*seed, uint64(*limitMiB)))
	for end := time.Now().Add(*duration); time.Now().Before(end) && yield(randomRound(random)); {
	}
}

func main() {
	flag.Parse()
	if *seed == 0 {
		*seed = uint64(time.Now().Unix())
	}
	directory := must(os.MkdirTemp("", "raftkv-memory"))
	fmt.Printf("-limit %d -seed %d\n", *limitMiB, *seed)
	test, success := run, "no process was killed, no acknowledged write was lost, and the bystander was served in every round"
	if *methods != "" {
		test, success = runMethods, "no member was killed, and the bystander was served beside every load"
	}
	if problems := test(directory); len(problems) > 0 {
		fmt.Printf("FAILED; the logs are in %s\n%s\n", directory, strings.Join(problems, "\n"))
		os.Exit(1)
	}
	must(0, os.RemoveAll(directory))
	fmt.Println(success)
}

// A site is the cluster under test, and what is known about it.
type site struct {
	*launcher.Cluster
	frontend *launcher.Member
	ledger   *ledger

	mutex    sync.Mutex
	problems []string
}

func (s *site) processes() []*launcher.Member { return append(slices.Clone(s.Members), s.frontend) }

func (s *site) report(format string, values ...any) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.problems = append(s.problems, fmt.Sprintf(format, values...))
}

func (s *site) problemsSoFar() []string {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return slices.Clone(s.problems)
}

// confine gives a process the memory limit, and reports if it ends by itself. The result kills it.
func (s *site) confine(process *launcher.Process) (kill func()) {
	undo := must(process.LimitMemory(*limitMiB << 20))
	process.OnExit = func() { s.report("%s has ended by itself: %v", process.Name, process.Wait()) }
	return func() {
		process.Kill()
		must(0, undo())
	}
}

func run(directory string) []string {
	command := []string{must(filepath.Abs(*program)), "etcd"}
	s := &site{ledger: newLedger()}
	s.Cluster = launcher.New(launcher.Config{Command: command, Directory: directory, Prefix: "m", Size: 3, ProbeTimeout: 5 * time.Second})
	s.frontend = must(s.Frontend(7 * time.Second))
	for _, process := range s.processes() {
		defer s.confine(process.Process)()
	}
	must(0, s.Start())
	must(0, s.AwaitReady(startTimeout))
	must(0, s.frontend.Start())
	must(0, s.frontend.AwaitReady(startTimeout))
	storeReadableData(s)
	for r := range plan {
		if err := s.play(r); err != nil {
			s.report("%v: %v", r, err)
		}
		if len(s.problemsSoFar()) > 0 {
			break
		}
	}
	return s.problemsSoFar()
}

// play runs one round, prints what happened, and checks the cluster afterwards.
func (s *site) play(r round) error {
	roles, err := s.findRoles()
	if err != nil {
		return err
	}
	small := must(launcher.Connect([]*launcher.Member{roles[r.loads[0].target]}))
	defer small.Close()
	connecting, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	// The bystander connects first, because a load may use up all connections.
	if _, err := small.Get(connecting, bystanderKey); err != nil {
		return err
	}
	running, stop := context.WithCancel(context.Background())
	defer stop()
	var work sync.WaitGroup
	outcomes := newOutcomes()
	for at, load := range r.loads {
		work.Go(func() {
			loads[load.name](&clients{running: running, target: roles[load.target], outcomes: outcomes, ledger: s.ledger, slot: at})
		})
	}
	var bystander bystanderResult
	work.Go(func() {
		time.Sleep(time.Second) // The loads are still starting.
		bystander = standBy(s, small, *roundTime-time.Second, nil)
		stop()
	})
	stopWatching := watchMemory(s.Members[0].Process, s.Members[1].Process, s.Members[2].Process, s.frontend.Process)
	if r.fault != "" {
		faults[r.fault](running, s, roles)
	}
	work.Wait()
	err = s.settle()
	fmt.Printf("%v: at most %v MiB; %v; %v\n", r, stopWatching(), bystander, outcomes)
	if err == nil && bystander.served == 0 {
		return fmt.Errorf("the bystander was not served: %w", bystander.lastError)
	}
	return err
}

// watchMemory returns a function that ends the watching, and returns the most anonymous memory of each process.
func watchMemory(processes ...*launcher.Process) (stop func() []int) {
	running, cancel := context.WithCancel(context.Background())
	result := make(chan []int)
	go func() {
		peaks := make([]int, len(processes))
		for ; running.Err() == nil; time.Sleep(20 * time.Millisecond) {
			for at, process := range processes {
				peaks[at] = max(peaks[at], process.MemoryMB("RssAnon"))
			}
		}
		result <- peaks
	}()
	return func() []int {
		cancel()
		return <-result
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
