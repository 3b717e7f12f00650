// Steps with a standby that follows etcd.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"raftkv/tests/harness/launcher"
)

// following is a cluster of etcd, its standby, and the process of `raftkv follow run`.
type following struct {
	source, standby *trial
	follower        *launcher.Process
}

func launchSource(directory string) *trial {
	return launch(directory, filepath.Join(*tools, "etcd"), members)
}

// follow returns when the follower has loaded a new standby, and has compared it with the source.
func follow(source *trial, program, directory string) *following {
	f := &following{source: source, standby: launch(directory, program, members)}
	// The default rate spares the source, and would make the step wait.
	f.follower = f.start("run", "--temp-dir", directory, "--compare-rate", "1000000000")
	// The log comes first, because many runs of the command would slow the load down.
	await(f.follower, 100*time.Millisecond, func() bool { return strings.Contains(f.follower.Output(), "the standby equals the source") })
	await(f.follower, time.Second, func() bool {
		line := f.standby.commandLine("follow", "status", "--json")
		output, _ := exec.Command(line[0], line[1:]...).Output()
		var status struct{ EqualRevision int64 }
		return json.Unmarshal(output, &status) == nil && status.EqualRevision > 0
	})
	return f
}

func (f *following) end() {
	f.follower.Kill()
	f.source.end()
	f.standby.end()
}

func (f *following) start(verb string, flags ...string) *launcher.Process {
	return f.standby.startCommand(verb, append([]string{"follow", verb, f.source.Addresses()}, flags...)...)
}

// await panics if the command ends before the condition holds.
func await(command *launcher.Process, pause time.Duration, holds func() bool) {
	must(0, command.Await(15*time.Minute, pause, holds))
}

// highestRate returns the puts per second with the best number of callers.
func (t *trial) highestRate() (highest float64) {
	for _, callers := range []int{64, 256, 1024} {
		stop := t.repeat(callers, func(ctx context.Context, _, i int) error { return t.putSmall(ctx, i) })
		time.Sleep(*loadFor / 3)
		highest = max(highest, stop())
	}
	return highest
}

// followLag measures the time from etcd's answer to a put until all members of the standby are seen to have its revision.
func followLag(program, directory string) []goal {
	source := launchSource(directory)
	highest := source.highestRate()
	f := follow(source, program, directory)
	defer f.end()
	var readers []*etcd.Client
	for member := range members {
		reader := f.standby.connect(member)
		defer reader.Close()
		readers = append(readers, reader)
	}
	seen, arrived := source.revision(), map[int64]time.Time{}
	var acknowledged sync.Map
	stop := source.paced(highest/2, 1024, func(ctx context.Context, i int) error {
		response, err := source.client.Put(ctx, key(i%*keys), noise[i%(1<<20):][:smallValue])
		if err == nil {
			acknowledged.Store(response.Header.Revision, time.Now())
		}
		return err
	})
	var rate float64
	var last atomic.Int64
	last.Store(math.MaxInt64)
	time.AfterFunc(*loadFor*2, func() {
		rate = stop()
		last.Store(source.revision())
	})
	await(f.follower, 20*time.Millisecond, func() bool {
		for reached := lowestRevision(readers); seen < reached; seen++ {
			arrived[seen+1] = time.Now()
		}
		return seen >= last.Load()
	})
	source.insistOnSuccess()

	var lags []float64
	for revision, at := range acknowledged.Range {
		lags = append(lags, arrived[revision.(int64)].Sub(at.(time.Time)).Seconds())
	}
	slices.Sort(lags)
	longest := slices.Max(lags)
	measured := fmt.Sprintf("%.2f s (median %.2f s) at %.0f of %.0f puts/s", longest, lags[len(lags)/2], rate, highest)
	isLoaded := rate >= 0.95*highest/2
	if !isLoaded {
		measured += "; etcd did not reach half beside the standby"
	}
	return []goal{{"longest lag of a standby at half of etcd's highest rate of puts", "≤ 1 s", measured, longest <= 1 && isLoaded}}
}

func lowestRevision(readers []*etcd.Client) int64 {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	lowest := int64(math.MaxInt64)
	for _, reader := range readers {
		lowest = min(lowest, must(reader.Get(ctx, "ready", etcd.WithSerializable())).Header.Revision)
	}
	return lowest
}

func followSmall(program, directory string) []goal {
	source := launchSource(directory)
	source.fillQuickly(10_000_000 / max(1, *valueSize))
	f := follow(source, program, directory)
	defer f.end()
	pause, _ := f.takeOver("10 MB")
	return []goal{pause}
}

// followLarge takes both figures from one standby, because filling and loading take most of the time.
func followLarge(program, directory string) []goal {
	source := launchSource(directory)
	source.fillQuickly(*keys)
	began := time.Now()
	f := follow(source, program, directory)
	defer f.end()
	loading := time.Since(began)
	pause, peak := f.takeOver(dataSize())
	measured := fmt.Sprintf("%d MB (loaded and compared in %.0f s)", peak, loading.Seconds())
	return []goal{pause, {"memory of the follower with " + dataSize(), "≤ 300 MB", measured, peak > 0 && peak <= 300}}
}

// takeOver measures the time from the last write at etcd to the first at the standby, and the follower's peak memory until etcd stops.
func (f *following) takeOver(size string) (pause goal, peakMB int) {
	const rest = 5 * time.Millisecond
	var lastWrite time.Time
	var lastRevision int64
	stop := f.source.repeat(1, func(ctx context.Context, _, _ int) error {
		if response, err := f.source.client.Put(ctx, "moving", "x"); err == nil {
			lastWrite, lastRevision = time.Now(), response.Header.Revision
		}
		time.Sleep(rest)
		return nil // The fence refuses the last puts.
	})
	time.Sleep(time.Second)
	takeover := f.start("takeover", "--yes")
	await(takeover, rest, func() bool { return strings.Contains(takeover.Output(), "Stop every member of the source") })
	stop()
	peakMB = f.follower.MemoryMB("VmHWM")

	before := time.Since(lastWrite)
	f.source.Kill()
	stopped := time.Now()
	// The first command has seen the members run, so it would wait for a supervisor to restart them.
	takeover.Kill()
	var names []string
	for _, member := range f.source.Members {
		names = append(names, member.Name)
	}
	takeover = f.start("takeover", "--yes", "--stopped", strings.Join(names, ","))
	await(takeover, rest, func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		response, err := f.standby.client.Put(ctx, "moving", "y", etcd.WithPrevKV())
		if err == nil && response.PrevKv.GetModRevision() != lastRevision {
			panic(fmt.Sprint("etcd's last write has revision ", lastRevision, ", but the standby has ", response.PrevKv))
		}
		return err == nil
	})
	after := time.Since(stopped)
	if err := takeover.Wait(); err != nil {
		panic(fmt.Sprint("the takeover has failed: ", err, "\n", takeover.Output()))
	}
	measured := fmt.Sprintf("%.2f s (%.2f s before etcd's stop, %.2f s after it)", (before + after).Seconds(), before.Seconds(), after.Seconds())
	return goal{"pause of writes in a takeover with " + size, "≤ 3 s", measured, before+after <= 3*time.Second}, peakMB
}
