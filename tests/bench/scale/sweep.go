package main

// The sweep compares the CPU time that one member of etcd and one of RaftKV need for each call of etcd's API.
//
//	scale -sweep [-only REGEXP] [-callers 8] [-cpu 25ms] [-tls] [-report-only] ETCD RAFTKV
//
// Each group of cases starts a member of each program, and runs all cases with a size, and then with ten times that size. The two members are
// measured at the same time, so that a change in the speed of the machine meets both. The exit code is 1 if RaftKV loses a case.
//
// The time is that of the whole process.

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

var (
	isSweep      = flag.Bool("sweep", false, "compare the CPU time of all calls; -only is then a regular expression")
	sweepCallers = flag.Int("callers", 8, "concurrent callers in the sweep")
	sweepCPU     = flag.Duration("cpu", 25*time.Millisecond, "the sweep warms a member up for at least this much of its CPU time, and measures at least four times as long")
	reportOnly   = flag.Bool("report-only", false, "a lost row or a missed goal leaves the exit code at 0; a failed call of the sweep does not")
)

// Two measurements of the same growth differ by up to this factor.
const growthNoise = 1.5

// Both programs repeat a case for these multiples of -cpu, until RaftKV needs less than the share of etcd's time: new code runs several
// times slower for its first thousand calls. Only the measurement after that counts, whatever it shows, so no program gets a second chance.
// It has so many times the calls of the last warm-up, because one garbage collection can outweigh few calls.
var warmUps = []struct {
	length time.Duration
	share  float64
	times  int
}{{1, 0.7, 4}, {4, 0.85, 2}, {16, 0, 1}}

// etcd writes its database every 100 ms. After this pause, that work is not charged to later calls.
const backgroundWork = 120 * time.Millisecond

type sweepGroup struct {
	name, unit string
	sizes      []int                            // Ascending. Each is also measured ten times as large.
	grow       func(s *subject, from, size int) // Optional. It adds to the state that the cases share.
	cases      []sweepCase
}

type sweepCase struct {
	name    string
	prepare func(s *subject) work
}

// work is what a case repeats. Its functions panic if a call fails. Each call has another i.
type work struct {
	before   func(i int) // Optional, and not measured.
	call     func(i int)
	isSerial bool // It has one caller.
	maxCalls int  // Of a measurement, for calls that mostly wait; 0: no limit.
}

func (w work) limit() int { return cmp.Or(w.maxCalls, math.MaxInt) }

// cost is in microseconds for a call, at the size and at ten times the size.
type cost [2]float64

func (c cost) growth() float64 { return c[1] / c[0] }

// verdict is empty if RaftKV does not lose.
func verdict(etcd, raftkv cost) string {
	var losses []string
	if raftkv[0] > etcd[0] || raftkv[1] > etcd[1] {
		losses = append(losses, "MORE")
	}
	// A lower fixed cost alone raises the factor, so the added time must also be clearly larger.
	isAddingMore := raftkv[1]-raftkv[0] > max(0, etcd[1]-etcd[0])+etcd[1]/3
	if raftkv.growth() > growthNoise*max(1, etcd.growth()) && isAddingMore {
		losses = append(losses, "GROWS")
	}
	return strings.Join(losses, " ")
}

func sweep() (exitCode int) {
	wanted, err := regexp.Compile(*only)
	if err != nil {
		refuse("-only must be a regular expression: %v", err)
	}
	if flag.NArg() != 2 || *sweepCallers < 1 || *sweepCPU <= 0 {
		refuse("the sweep needs two programs, and -callers and -cpu above 0")
	}
	groups := chosenGroups(wanted)
	directory := must(os.MkdirTemp("", "sweep"))
	defer os.RemoveAll(directory)
	flags := []string{"--max-txn-ops", "2000"}
	if *withTLS {
		flags = append(flags, makeCertificates(directory)...)
		httpTransport.TLSClientConfig = clientTLS.Clone()
	}
	fmt.Printf("%-67s%-27s%-27s%s\n", "CPU time of a call, in µs", "at the size", "at ten times the size", "growth")
	fmt.Printf("%-44s%18s%9s%9s%9s%9s%9s%9s%8s%8s\n", "case", "size", "etcd", "RaftKV", "ratio", "etcd", "RaftKV", "ratio", "etcd", "RaftKV")
	var rows, lost, failed int
	for _, group := range groups {
		rows += len(group.sizes) * len(group.cases)
		groupLost, groupFailed := group.run(directory, flags)
		lost += groupLost
		failed += groupFailed
	}
	fmt.Printf("\nRaftKV loses %d of %d rows. A ratio is etcd's time divided by RaftKV's. MORE: RaftKV needs more time. GROWS: its time grows faster.\n", lost, rows)
	if *reportOnly {
		return min(failed, 1)
	}
	return min(lost, 1)
}

// chosenGroups ends the process if no case is wanted.
func chosenGroups(wanted *regexp.Regexp) (chosen []sweepGroup) {
	var names []string
	for _, group := range slices.Concat(keyGroups, watchGroups, leaseGroups, adminGroups) {
		names = append(names, group.name)
		group.cases = slices.DeleteFunc(slices.Clone(group.cases), func(c sweepCase) bool { return !wanted.MatchString(group.name + "/" + c.name) })
		if len(group.cases) > 0 {
			chosen = append(chosen, group)
		}
	}
	if len(chosen) == 0 {
		refuse("-only %q matches no GROUP/CASE; the groups are %s", wanted, strings.Join(names, ", "))
	}
	return chosen
}

// run prints a row for each size and case, and returns how many are lost, and how many of those have failed.
func (g sweepGroup) run(directory string, flags []string) (lost, failed int) {
	subjects := launchSubjects(directory, flags)
	for _, s := range subjects {
		defer s.end()
	}
	for _, size := range g.sizes {
		g.resize(subjects, size)
		var small [][2]float64
		var failures []error
		for _, c := range g.cases {
			times, err := c.compare(subjects)
			small, failures = append(small, times), append(failures, err)
		}
		g.resize(subjects, 10*size)
		for i, c := range g.cases {
			large, err := c.compare(subjects)
			e, r := cost{small[i][0], large[0]}, cost{small[i][1], large[1]}
			fmt.Printf("%-44s%18s", g.name+"/"+c.name, fmt.Sprint(size, " ", g.unit))
			if err = cmp.Or(failures[i], err); err != nil {
				fmt.Println("  FAILED:", err)
				failed++
			} else {
				fmt.Printf("%9.0f%9.0f%9.2f%9.0f%9.0f%9.2f%8.1f%8.1f  %s\n", e[0], r[0], e[0]/r[0], e[1], r[1], e[1]/r[1], e.growth(), r.growth(), verdict(e, r))
			}
			if err != nil || verdict(e, r) != "" {
				lost++
			}
		}
	}
	return lost, failed
}

func (g sweepGroup) resize(subjects [2]*subject, size int) {
	must(0, atBoth(func(program int) {
		s := subjects[program]
		from := s.size
		s.size, s.ctx = size, context.Background()
		if g.grow != nil {
			g.grow(s, from, size)
			time.Sleep(backgroundWork)
		}
	}))
}

// compare returns the microseconds of a call at etcd and at RaftKV.
func (c sweepCase) compare(subjects [2]*subject) (times [2]float64, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute+1000**sweepCPU)
	defer cancel() // It also ends the streams of the case.
	var works [2]work
	err = atBoth(func(program int) {
		subjects[program].ctx = ctx
		works[program] = c.prepare(subjects[program])
	})
	var counts [2]int
	for _, warmUp := range warmUps {
		if err != nil {
			return times, err
		}
		err = atBoth(func(program int) {
			count, last := subjects[program].warmUp(works[program], warmUp.length**sweepCPU)
			counts[program], times[program] = min(warmUp.times*count, works[program].limit()), last
			// A single call has taken the whole time.
			if count == 1 {
				counts[program] = min(2, counts[program])
			}
		})
		if times[1] < warmUp.share*times[0] {
			break
		}
	}
	if err != nil {
		return times, err
	}
	err = atBoth(func(program int) {
		times[program] = subjects[program].round(works[program], counts[program], backgroundWork)
	})
	return times, err
}

// warmUp returns how many calls fit into the budget, and the microseconds of one of the last.
func (s *subject) warmUp(w work, budget time.Duration) (count int, last float64) {
	for began := s.cpuTimes()[0]; count == 0 || count < w.limit() && s.cpuTimes()[0]-began < budget; {
		round := 1 + count/2
		last = s.round(w, round, 0)
		count += round
	}
	return count, last
}

// round makes `count` calls, and returns the CPU time of one in microseconds.
func (s *subject) round(w work, count int, pause time.Duration) float64 {
	callers, first := *sweepCallers, s.calls
	if w.isSerial {
		callers = 1
	}
	s.calls += count
	if w.before != nil {
		inParallel(callers, first, s.calls, w.before)
		time.Sleep(pause)
	}
	began := s.cpuTimes()[0]
	inParallel(callers, first, s.calls, w.call)
	used := s.cpuTimes()[0] - began
	return float64(used.Nanoseconds()) / 1000 / float64(count)
}

// awaitIdle returns after a period in which the member has used hardly any CPU time.
func (s *subject) awaitIdle() {
	for s.ctx.Err() == nil {
		began := s.cpuTimes()[0]
		time.Sleep(backgroundWork)
		if s.cpuTimes()[0]-began < backgroundWork/30 {
			return
		}
	}
}

// inParallel makes the calls from `first` to end-1.
func inParallel(callers, first, end int, call func(i int)) {
	var taken atomic.Int64
	must(0, atOnce(min(callers, end-first), func(int) {
		for i := first + int(taken.Add(1)) - 1; i < end; i = first + int(taken.Add(1)) - 1 {
			call(i)
		}
	}))
}

// atBoth runs a function for etcd and for RaftKV at once. Its error names the program.
func atBoth(run func(program int)) error {
	return atOnce(2, func(program int) {
		if err := atOnce(1, func(int) { run(program) }); err != nil {
			panic([]string{"etcd: ", "RaftKV: "}[program] + err.Error())
		}
	})
}

// atOnce runs `count` goroutines, and returns the first of their panics.
func atOnce(count int, run func(n int)) (err error) {
	var running sync.WaitGroup
	var first sync.Once
	for n := range count {
		running.Go(func() {
			defer func() {
				if problem := recover(); problem != nil {
					first.Do(func() { err = errors.New(fmt.Sprint(problem)) })
				}
			}()
			run(n)
		})
	}
	running.Wait()
	return err
}
