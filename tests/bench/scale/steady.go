package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"raftkv/tests/harness/launcher"
)

const (
	steadyRate = 300 // Puts in a second, and as many gets.
	lightRate  = 30
	steadyKeys = 100
	slowCall   = 20 * time.Millisecond
)

// steadyLoad calls at a fixed mean rate and at random moments, whatever the answers. It panics at a wrong answer.
type steadyLoad struct {
	*trial
	rate       float64
	arrivals   *rand.Rand
	lock       sync.Mutex
	putsBegun  int
	latest     []int64       // For each key, the highest revision that an answer has shown.
	putAt      map[int64]int // The number of the put that has made each revision.
	puts, gets []time.Duration
}

// empty measures what the members of a new cluster have used when they have been ready for two seconds.
func empty(t *trial) string {
	time.Sleep(2 * time.Second)
	t.figures = append(t.figures,
		figure{Unit: "MB of anonymous memory", Value: float64(t.memoryMB("RssAnon"))},
		figure{Unit: "MB of resident memory", Value: float64(t.memoryMB("VmRSS"))},
		figure{Unit: "ms of CPU time since the start", Value: slices.Max(t.cpuTimes()).Seconds() * 1000})
	return ""
}

func steady(t *trial) string { return steadyAt(t, steadyRate) }

func steadyLight(t *trial) string { return steadyAt(t, lightRate) }

// steadyAt measures a new cluster from the moment at which it says that it is ready.
func steadyAt(t *trial, rate float64) string {
	load := newSteadyLoad(t, rate, steadyKeys)
	load.inTurns()
	t.addPercentile("puts after the start", load.puts, 99)
	cpu := load.inTurns()
	load.addFigures()
	t.figures = append(t.figures, cpu)
	return ""
}

// inTurns sends the load for -steady in bursts, replaces the times of the calls with theirs, and returns the CPU use.
func (l *steadyLoad) inTurns() (cpu figure) {
	var puts, gets []time.Duration
	cpu = l.inSpans(*steadyFor, "% of a core for a member", false, func(span time.Duration) float64 {
		before := l.totalCPUTime()
		l.during(func() { time.Sleep(span) })
		puts = append(puts, l.puts...)
		gets = append(gets, l.gets...)
		return 100 * (l.totalCPUTime() - before).Seconds() / span.Seconds() / members
	})
	l.puts, l.gets = puts, gets
	return cpu
}

// rollout restarts one member after the other under the steady load, each a fifth of -steady after the last one is ready.
func rollout(t *trial) string {
	load := newSteadyLoad(t, steadyRate, steadyKeys)
	pause := func() { time.Sleep(*steadyFor / 5) }
	load.during(pause)
	load.during(func() {
		for _, member := range t.Members {
			member.Stop(syscall.SIGTERM)
			<-member.Exited()
			must(0, member.Start())
			awaitReadyz(member)
			pause()
		}
	})
	load.addFigures()
	return ""
}

// withSlowDisk adds 4 ms to each fsync of a member. strace stops it at no other system call.
func withSlowDisk(member *launcher.Member) (undo func()) {
	tracer := []string{"strace", "-D", "-f", "--seccomp-bpf", "-qq", "-o", os.DevNull,
		"-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_exit=4000"}
	member.Args = append(tracer, member.Args...)
	return func() {}
}

// withHalfCore gives a member the CPU limit of a container. It needs root.
func withHalfCore(member *launcher.Member) (undo func()) {
	return inCgroup(member, "cpu", "cpu.cfs_quota_us", "cpu.max", 50_000)
}

func unchanged(*launcher.Member) (undo func()) { return func() {} }

func newSteadyLoad(t *trial, rate float64, keys int) *steadyLoad {
	return &steadyLoad{trial: t, rate: rate, arrivals: rand.New(rand.NewPCG(1, 1)), latest: make([]int64, keys), putAt: map[int64]int{}}
}

// during replaces the times of the calls with those that begin while work runs.
func (l *steadyLoad) during(work func()) {
	l.puts, l.gets = nil, nil
	running, stop := context.WithCancel(context.Background())
	var calls sync.WaitGroup
	calls.Go(func() {
		for due := time.Now(); running.Err() == nil; time.Sleep(time.Until(due)) {
			if l.arrivals.IntN(2) == 0 {
				calls.Go(func() { l.timed("put", &l.puts, l.put) })
			} else {
				calls.Go(func() { l.timed("get", &l.gets, l.get) })
			}
			due = due.Add(time.Duration(l.arrivals.ExpFloat64() * float64(time.Second) / (2 * l.rate)))
		}
	})
	work()
	stop()
	calls.Wait()
}

// timed counts the repetitions of a failed call into its time.
func (l *steadyLoad) timed(name string, times *[]time.Duration, call func(context.Context) error) {
	began := time.Now()
	l.try(call)
	took := time.Since(began)
	l.lock.Lock()
	defer l.lock.Unlock()
	*times = append(*times, took)
	if *verbose && took > slowCall {
		fmt.Fprintf(os.Stderr, "%s, after %.3f s: a %s took %d ms\n", began.Format("15:04:05.000"), began.Sub(l.began).Seconds(), name, took.Milliseconds())
	}
}

const numberDigits = 8

func numberedValue(number int) string {
	return fmt.Sprintf("%0*d", numberDigits, number) + value(number)[min(numberDigits, *valueSize):]
}

func (l *steadyLoad) put(ctx context.Context) error {
	l.lock.Lock()
	number := l.putsBegun
	l.putsBegun++
	before := l.latest[number%len(l.latest)]
	l.lock.Unlock()
	answer, err := l.client.Put(ctx, key(number%len(l.latest)), numberedValue(number))
	if err == nil {
		l.check(number, answer.Header.Revision, before+1)
	}
	return err
}

// get reads one of the last keys that were put, because a stale answer shows there.
func (l *steadyLoad) get(ctx context.Context) error {
	l.lock.Lock()
	index := max(0, l.putsBegun-1-rand.IntN(4)) % len(l.latest)
	before := l.latest[index]
	l.lock.Unlock()
	answer, err := l.client.Get(ctx, key(index))
	if err != nil || len(answer.Kvs) == 0 && before == 0 {
		return err
	}
	if len(answer.Kvs) != 1 {
		panic(fmt.Sprintf("%s was put in revision %d, but a get finds %d keys", key(index), before, len(answer.Kvs)))
	}
	found := string(answer.Kvs[0].Value)
	number := must(strconv.Atoi(found[:numberDigits]))
	if number%len(l.latest) != index || found != numberedValue(number) {
		panic(fmt.Sprintf("%s has a value that nobody has put", key(index)))
	}
	l.check(number, answer.Kvs[0].ModRevision, before)
	return nil
}

// check takes note of an answer which says that a put has made a revision.
func (l *steadyLoad) check(number int, revision, least int64) {
	l.lock.Lock()
	defer l.lock.Unlock()
	if revision < least {
		panic(fmt.Sprintf("an answer has put %d in revision %d, but the key had reached %d", number, revision, least))
	}
	if other, isKnown := l.putAt[revision]; isKnown && other != number {
		panic(fmt.Sprintf("the puts %d and %d have both made revision %d", other, number, revision))
	}
	l.putAt[revision] = number
	l.latest[number%len(l.latest)] = max(l.latest[number%len(l.latest)], revision)
}

func (l *steadyLoad) addFigures() {
	for _, percent := range []float64{50, 99, 99.9} {
		l.addPercentile("puts", l.puts, percent)
	}
	l.addPercentile("gets", l.gets, 99)
}

func (t *trial) addPercentile(what string, times []time.Duration, percent float64) {
	t.figures = append(t.figures, figure{Unit: fmt.Sprintf("ms for %v %% of the %s", percent, what), Value: percentile(times, percent)})
}

// percentile returns milliseconds.
func percentile(times []time.Duration, percent float64) float64 {
	slices.Sort(times)
	return times[int(float64(len(times))*percent/100)].Seconds() * 1000
}
