// The speed of a machine can change by half within minutes. So the clusters of all programs run at once, and get each load in turns.
package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"runtime/debug"
	"slices"
	"time"
)

const (
	// burstSpan is the longest burst of a load that lasts for a given time.
	burstSpan = 2 * time.Second

	// A cluster is idle when its members together use less than a fifth of a core.
	idleWindow, idleCPUTime = 30 * time.Millisecond, 6 * time.Millisecond
	idleTimeout             = 10 * time.Second
)

// errStopped unwinds a coroutine after the failure of another.
var errStopped = errors.New("stopped")

// alternate runs a coroutine for each program, and resumes the next one whenever one calls yield. With one program, yield is nil.
func alternate(programs int, run func(program int, yield func())) {
	if programs == 1 {
		run(0, nil)
		return
	}
	var running []func() (struct{}, bool)
	for program := range programs {
		resume, stop := iter.Pull(func(yield func(struct{}) bool) {
			defer func() {
				// iter.Pull passes a panic on without its stack.
				if problem := recover(); problem != nil && problem != errStopped {
					panic(fmt.Sprintf("%v\n%s", problem, debug.Stack()))
				}
			}()
			run(program, func() {
				if !yield(struct{}{}) {
					panic(errStopped)
				}
			})
		})
		// After a panic of one coroutine, the others must still remove their clusters and cgroups.
		defer stop()
		running = append(running, resume)
	}
	for len(running) > 0 {
		running = slices.DeleteFunc(running, func(resume func() (struct{}, bool)) bool {
			_, isRunning := resume()
			return !isRunning
		})
	}
}

// passTurn returns when the other clusters have had their turns. Meanwhile the bystander rests, and the clocks of the step stand still.
func (t *trial) passTurn() {
	if t.yield == nil {
		return
	}
	t.turn.Lock()
	defer t.turn.Unlock()
	left := time.Now()
	t.awaitIdle()
	t.yield()
	away := time.Since(left)
	t.began = t.began.Add(away)
	t.bystanderServed = t.bystanderServed.Add(away)
}

// awaitIdle lets the members finish their background work, which would otherwise slow down the next cluster.
func (t *trial) awaitIdle() {
	time.Sleep(backgroundWork)
	for end := time.Now().Add(idleTimeout); time.Now().Before(end); {
		before := t.totalCPUTime()
		time.Sleep(idleWindow)
		if t.totalCPUTime()-before < idleCPUTime {
			return
		}
	}
}

// inBursts divides the operations 0 to count-1 into equal bursts of at most `size`, and adds figures for their rate and CPU time.
// The client shares the cores with the members, so the rate alone understates the difference between two programs.
func (t *trial) inBursts(count, size int, run func(first, end int)) {
	rate := figure{Unit: "operations per second", IsMoreBetter: true}
	cost := figure{Unit: "µs of the members' CPU time for an operation"}
	bursts := (count + size - 1) / size
	var seconds float64
	for burst := range bursts {
		first, end := count*burst/bursts, count*(burst+1)/bursts
		before, began := t.totalCPUTime(), time.Now()
		run(first, end)
		took := time.Since(began).Seconds()
		t.passTurn()
		// Read after the other turns, so that work which a program defers until it is idle counts too.
		micros := (t.totalCPUTime() - before).Seconds() * 1e6
		rate.Bursts = append(rate.Bursts, float64(end-first)/took)
		cost.Bursts = append(cost.Bursts, micros/float64(end-first))
		seconds += took
		rate.Value = float64(end) / seconds
		cost.Value += micros / float64(count)
	}
	t.figures = append(t.figures, rate, cost)
}

// eachInBursts makes the calls 0 to count-1 with 64 callers, in bursts of at most `size`.
func (t *trial) eachInBursts(count, size int, call func(ctx context.Context, i int) error) {
	t.inBursts(count, size, func(first, end int) {
		t.each(end-first, func(ctx context.Context, i int) error { return call(ctx, first+i) })
	})
}

// inSpans divides a time into equal bursts. It returns a figure with the result of each burst, and their mean.
func (t *trial) inSpans(total time.Duration, unit string, isMoreBetter bool, run func(span time.Duration) float64) figure {
	f := figure{Unit: unit, IsMoreBetter: isMoreBetter}
	bursts := (total + burstSpan - 1) / burstSpan
	for range bursts {
		result := run(total / bursts)
		f.Bursts = append(f.Bursts, result)
		f.Value += result / float64(bursts)
		t.passTurn()
	}
	return f
}
