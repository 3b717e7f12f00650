package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"raftkv/tests/harness/launcher"
)

// goal is a figure of RaftKV with its bound. ../scale-table.ts prints it.
type goal struct {
	What     string `json:"what"`
	Goal     string `json:"goal"`
	Measured string `json:"measured"`
	IsMet    bool   `json:"isMet"`
}

// goalStep starts clusters of its own in the directory.
type goalStep struct {
	name string
	run  func(program, directory string) []goal
}

var goalSteps = []goalStep{
	{"lost", lostWrites},
	{"stamps", stampCost},
	{"agent-cpu", agentCPU},
	{"restore", restoreTime},
	{"agent-memory", agentMemory},
	{"quiet", quietUploads},
	{"accounting", accountingCost},
	{"top", topFinds},
	{"du", sizesOfMany},
	{"limited", limitedFlood},
	{"accounting-memory", accountingMemory},
	{"frontend", frontendCost},
	{"follow-lag", followLag},
	{"follow-small", followSmall},
	{"follow-large", followLarge},
	{"follow-cost", followCost},
	{"small-memory", smallMemory},
	{"endurance", endurance},
}

// smallValue is the size of a value where the cost of a call counts, which large values would hide.
const smallValue = 256

// lostWrites kills the members and the agent under load, restores the archive, and looks for each acknowledged write.
func lostWrites(program, directory string) []goal {
	const rounds = 3
	var worst time.Duration
	var lost, total int
	for range rounds {
		t := launch(directory, program, members)
		a := t.startAgent()
		var acknowledged sync.Map
		var callers sync.WaitGroup
		alive, cancel := context.WithCancel(context.Background())
		for caller := range 64 {
			callers.Go(func() {
				for i := caller; alive.Err() == nil; i += 64 {
					if _, err := t.client.Put(alive, key(i), value(i)); err == nil {
						acknowledged.Store(key(i), time.Now())
					}
				}
			})
		}
		// The random part keeps the end from meeting the agent at the same point of its rhythm.
		time.Sleep(*loadFor + rand.N(time.Second))
		a.Stop(syscall.SIGKILL)
		for _, member := range t.Members {
			member.Stop(syscall.SIGKILL)
		}
		ended := time.Now()
		cancel()
		callers.Wait()
		a.Kill()
		t.end()

		restored := launch(directory, program, 1, "--restore", a.archive)
		acknowledged.Range(func(_, _ any) bool { total++; return true })
		for _, kv := range must(restored.client.Get(context.Background(), prefix, etcd.WithPrefix(), etcd.WithKeysOnly())).Kvs {
			acknowledged.Delete(string(kv.Key))
		}
		acknowledged.Range(func(_, at any) bool {
			lost, worst = lost+1, max(worst, ended.Sub(at.(time.Time)))
			return true
		})
		restored.end()
	}
	measured := fmt.Sprintf("the last %.2f s in the worst of %d rounds; %d of %d writes in all", worst.Seconds(), rounds, lost, total)
	return []goal{{"acknowledged writes that the archive lacks", "≤ the last 1 s", measured, total > 0 && worst <= time.Second}}
}

func (t *trial) putSmall(ctx context.Context, i int) error {
	_, err := t.client.Put(ctx, key(i%*keys), noise[i%(1<<20):][:smallValue])
	return err
}

// compare measures two clusters in short turns, so that a change in the speed of the machine meets both. Each has -load in
// all, after a turn that warms it up. It returns the ratio of the sums, and a text with that of the single turns.
func compare(with, without *trial, measure func(*trial, time.Duration) float64) (ratio float64, text string) {
	const turns = 10
	measure(with, *loadFor/2)
	measure(without, *loadFor/2)
	var ratios []float64
	sums := map[*trial]float64{}
	order := []*trial{with, without}
	for range turns {
		figures := map[*trial]float64{}
		for _, t := range order {
			figures[t] = measure(t, *loadFor/turns)
			sums[t] += figures[t]
		}
		ratios = append(ratios, figures[with]/figures[without])
		slices.Reverse(order)
	}
	with.insistOnSuccess()
	without.insistOnSuccess()
	ratio = sums[with] / sums[without]
	return ratio, fmt.Sprintf("%.2f (%.0f / %.0f; single turns from %.2f to %.2f)",
		ratio, sums[with]/turns, sums[without]/turns, slices.Min(ratios), slices.Max(ratios))
}

func (t *trial) insistOnSuccess() {
	if t.failed.Load() > 0 {
		panic(fmt.Sprint(t.failed.Load(), " calls have failed ", t.firstError.Load()))
	}
}

// stampCost compares the puts of 64 callers with those at an executable that records no times and authors.
func stampCost(program, directory string) []goal {
	link := filepath.Join(directory, "etcd")
	must(0, os.Symlink(must(filepath.Abs(*earlier)), link))
	with := launch(directory, program, members)
	defer with.end()
	without := launch(directory, link, members)
	defer without.end()
	ratio, text := compare(with, without, func(t *trial, span time.Duration) float64 {
		stop := t.repeat(64, func(ctx context.Context, _, i int) error { return t.putSmall(ctx, i) })
		time.Sleep(span)
		return stop()
	})
	return []goal{{"puts/s with times and authors, beside puts without", "≥ 0.97", text, ratio >= 0.97}}
}

// agentCPU compares the CPU time for a put, at a fixed rate and at the highest. At the highest rate the agent also competes for the cores.
func agentCPU(program, directory string) (goals []goal) {
	with := launch(directory, program, members)
	defer with.end()
	a := with.startAgent()
	defer a.Kill()
	without := launch(directory, program, members)
	defer without.end()
	for _, load := range []struct {
		name  string
		pause time.Duration
	}{{"2,000 puts/s", time.Second / 2000}, {"full load", 0}} {
		ratio, text := compare(with, without, func(t *trial, span time.Duration) float64 {
			before, began := t.cpuTimes(), time.Now()
			stop := t.repeat(64, func(ctx context.Context, _, i int) error {
				time.Sleep(time.Until(began.Add(time.Duration(i) * load.pause)))
				return t.putSmall(ctx, i)
			})
			time.Sleep(span)
			puts := stop() * time.Since(began).Seconds()
			// The members' work for the agent counts even if the agent is behind.
			if t == with {
				a.catchUp(t)
			}
			time.Sleep(time.Until(began.Add(span + time.Second))) // Both clusters get the same idle time.
			var busiest time.Duration
			for member, after := range t.cpuTimes() {
				busiest = max(busiest, after-before[member])
			}
			return float64(busiest.Microseconds()) / puts
		})
		goals = append(goals, goal{"CPU µs per put of the busiest member with an agent, beside without, at " + load.name, "≤ 1.1", text, ratio <= 1.1})
	}
	return goals
}

// fillQuickly writes `count` keys with transactions.
func (t *trial) fillQuickly(count int) {
	batch := max(1, min(100, (1<<19)/max(1, *valueSize)))
	t.putBatches(count, batch, 8, func(i int) etcd.Op { return etcd.OpPut(key(i), value(i)) })
	t.insistOnSuccess()
}

// writeLater replaces keys with single puts.
func (t *trial) writeLater() {
	t.each(*laterWrites, func(ctx context.Context, i int) error {
		_, err := t.client.Put(ctx, key(i*7919%*keys), value(i+1))
		return err
	})
	t.insistOnSuccess()
}

func (t *trial) revision() int64 {
	return must(t.client.Get(context.Background(), "ready")).Header.Revision
}

func dataSize() string { return fmt.Sprintf("%.2f GB", float64(*keys)*float64(*valueSize)/1e9) }

// restoreTime measures one member, from its start to its first linearizable read. etcd gets a snapshot that has the later writes.
func restoreTime(program, directory string) []goal {
	timeRestore := func(revision int64, restore func() *trial) float64 {
		began := time.Now()
		t := restore()
		seconds := time.Since(began).Seconds()
		defer t.end()
		if t.revision() != revision {
			panic(fmt.Sprint(t.Command[0], " has restored revision ", t.revision(), " instead of ", revision))
		}
		return seconds
	}

	t := launch(directory, program, 1)
	t.fillQuickly(*keys)
	a := t.startAgent()
	t.writeLater()
	a.catchUp(t)
	revision := t.revision()
	replayed := revision - a.revision("base")
	a.Kill()
	t.end()
	own := timeRestore(revision, func() *trial {
		return launch(directory, program, 1, "--restore", a.archive, "--bump-revision=0")
	})

	t = launch(directory, filepath.Join(*tools, "etcd"), 1)
	t.fillQuickly(*keys)
	t.writeLater()
	revision = t.revision()
	file := must(os.Create(filepath.Join(directory, "snapshot")))
	must(io.Copy(file, must(t.client.SnapshotWithVersion(context.Background())).Snapshot))
	must(0, file.Sync())
	must(0, file.Close())
	t.end()
	other := timeRestore(revision, func() *trial {
		c := launcher.New(configure(directory, t.Command[0], 1))
		restore := exec.Command(filepath.Join(*tools, "etcdutl"), "snapshot", "restore", file.Name())
		restore.Args = append(restore.Args, c.Members[0].IdentityFlags()...)
		if output, err := restore.CombinedOutput(); err != nil {
			panic(fmt.Sprint("etcdutl: ", err, "\n", string(output)))
		}
		return serve(c)
	})
	what := fmt.Sprintf("restore of %s and %d later writes until it serves, beside etcd", dataSize(), *laterWrites)
	measured := fmt.Sprintf("%.2f (%.1f s / %.1f s; %d revisions after the last base)", own/other, own, other, replayed)
	return []goal{{what, "≤ 2", measured, own <= 2*other}}
}

// agentMemory is the peak of the resident memory, while the agent uploads a base and then the later writes.
func agentMemory(program, directory string) []goal {
	t := launch(directory, program, 1)
	defer t.end()
	t.fillQuickly(*keys)
	a := t.startAgent()
	defer a.Kill()
	afterBase := a.MemoryMB("VmHWM")
	t.writeLater()
	a.catchUp(t)
	peak := a.MemoryMB("VmHWM")
	measured := fmt.Sprintf("%d MB (%d MB until the first base was written)", peak, afterBase)
	return []goal{{"memory of the agent with " + dataSize(), "≤ 300 MB", measured, peak > 0 && peak <= 300}}
}

// quietUploads counts the objects that appear while no client writes, except the empty notes that say so.
func quietUploads(program, directory string) []goal {
	t := launch(directory, program, members)
	defer t.end()
	a := t.startAgent()
	defer a.Kill()
	t.each(1000, t.putSmall)
	a.catchUp(t)
	time.Sleep(time.Second) // Other objects can belong to the last write.
	since := time.Now()
	time.Sleep(*quietFor)
	var uploads []string
	for _, path := range a.objects("*") {
		if file, err := os.Stat(path); err == nil && file.ModTime().After(since) && filepath.Base(filepath.Dir(path)) != "quiet" {
			uploads = append(uploads, filepath.Base(filepath.Dir(path)))
		}
	}
	a.catchUp(t) // An agent that has ended uploads nothing, too.
	measured := fmt.Sprint(len(uploads), " objects")
	if len(uploads) > 0 {
		measured += fmt.Sprint(" ", slices.Compact(uploads))
	}
	return []goal{{fmt.Sprint("uploads, other than notes, of a cluster that is quiet for ", *quietFor), "0 objects", measured, len(uploads) == 0}}
}
