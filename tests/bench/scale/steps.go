package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"raftkv/tests/harness/launcher"
)

const prefix = "/registry/pods/"

type step struct {
	name      string
	run       func(*trial) (note string)
	isSlow    bool // It runs only with -all or -only.
	needsKeys bool // The keys are written first if they are missing.
	isQuiet   bool // The bystander does not write.
	// With it, the step gets a new cluster, after the other steps. It changes each member before the start.
	prepare func(*launcher.Member) (undo func())
}

var steps = []step{
	{name: "fill", run: fill},
	{name: "grow", run: grow, isSlow: true, needsKeys: true},
	{name: "list", run: list},
	{name: "range", run: largeRange},
	{name: "update", run: update},
	{name: "watches", run: watches},
	{name: "gets", run: gets, needsKeys: true},
	{name: "single", run: single},
	{name: "batches", run: batches},
	{name: "leases", run: leases},
	{name: "fanout", run: fanout},
	{name: "connects", run: connects},
	{name: "locks", run: locks},
	{name: "distant", run: distant, isSlow: true, isQuiet: true},
	{name: "backup", run: backup},
	{name: "restart", run: restart},
	{name: "failover", run: failover},
	{name: "cold", run: coldReads, isSlow: true, needsKeys: true},
	{name: "join", run: join, isSlow: true, needsKeys: true},
	{name: "delete", run: deleteAll},
	{name: "pause", run: pause},
	{name: "crowd", run: crowd},
	{name: "readers", run: readers},
	{name: "reclaim", run: reclaim, isSlow: true, needsKeys: true, isQuiet: true},
	{name: "sorts", run: sorts, isSlow: true},
	{name: "resume", run: resume, isSlow: true},
	{name: "versions", run: versions, isSlow: true, isQuiet: true},
	{name: "expiry", run: expiry, isSlow: true},
	{name: "million", run: million, isSlow: true, isQuiet: true},
	{name: "empty", run: empty, isSlow: true, isQuiet: true, prepare: unchanged},
	{name: "throughput", run: throughput, isSlow: true, isQuiet: true, prepare: unchanged},
	{name: "steady", run: steady, isSlow: true, isQuiet: true, prepare: unchanged},
	{name: "steady-light", run: steadyLight, isSlow: true, isQuiet: true, prepare: unchanged},
	{name: "steady-slow-disk", run: steady, isSlow: true, isQuiet: true, prepare: withSlowDisk},
	{name: "steady-half-core", run: steady, isSlow: true, isQuiet: true, prepare: withHalfCore},
	{name: "steady-rollout", run: rollout, isSlow: true, isQuiet: true, prepare: unchanged},
}

func key(i int) string { return fmt.Sprintf("%sns-%03d/pod-%08d", prefix, i%1000, i) }

var noise = func() string {
	bytes := make([]byte, 64<<20)
	must(rand.Read(bytes))
	return string(bytes)
}()

func value(i int) string { return noise[i*1_000_003%(len(noise)-*valueSize):][:*valueSize] }

// try makes up to five attempts, and counts each that fails.
func (t *trial) try(call func(context.Context) error) {
	for range 5 {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		err := call(ctx)
		cancel()
		if err == nil {
			return
		}
		t.failed.Add(1)
		t.firstError.CompareAndSwap("", fmt.Sprintf("(%.110s)", err))
		time.Sleep(200 * time.Millisecond)
	}
}

// each makes the calls 0 to count-1 with 64 callers.
func (t *trial) each(count int, call func(ctx context.Context, i int) error) string {
	var next atomic.Int64
	var callers sync.WaitGroup
	for range 64 {
		callers.Go(func() {
			for i := int(next.Add(1)) - 1; i < count; i = int(next.Add(1)) - 1 {
				t.try(func(ctx context.Context) error { return call(ctx, i) })
			}
		})
	}
	callers.Wait()
	return fmt.Sprintf("%.0f/s", float64(count)/time.Since(t.began).Seconds())
}

// fill writes about 16 MiB in a burst, in 300 to 5,000 puts.
func fill(t *trial) string {
	t.isFilled = true
	t.eachInBursts(t.keys, min(5000, max(300, 16<<20/max(1, *valueSize))), func(ctx context.Context, i int) error {
		_, err := t.client.Put(ctx, key(i), value(i))
		return err
	})
	return ""
}

// list reads the first 100 pages of 500 keys, all at one revision.
func list(t *trial) string {
	from, revision, seen := prefix, int64(0), 0
	readPage := func() {
		t.try(func(ctx context.Context) error {
			page, err := t.client.Get(ctx, from, etcd.WithRange(etcd.GetPrefixRangeEnd(prefix)), etcd.WithLimit(500), etcd.WithRev(revision))
			if err != nil || len(page.Kvs) == 0 {
				return err
			}
			if revision == 0 {
				revision = page.Header.Revision
			}
			from, seen = string(page.Kvs[len(page.Kvs)-1].Key)+"\x00", seen+len(page.Kvs)
			return nil
		})
	}
	t.inBursts(min(100, t.keys/500), 10, func(first, end int) {
		for range end - first {
			readPage()
		}
	})
	return fmt.Sprint(seen, " keys")
}

// largeRange reads a tenth of the keys in one call, three times at once.
func largeRange(t *trial) string {
	var seen atomic.Int64
	t.each(3, func(ctx context.Context, _ int) error {
		all, err := t.client.Get(ctx, prefix+"ns-0", etcd.WithPrefix())
		if err == nil {
			seen.Add(int64(len(all.Kvs)))
		}
		return err
	})
	return fmt.Sprint(seen.Load(), " keys")
}

// update reads and replaces keys as Kubernetes does, while three clients watch all of them.
func update(t *trial) string {
	watching, stop := context.WithCancel(context.Background())
	defer stop()
	for member := range members {
		watcher := t.connect(member)
		defer watcher.Close()
		events := watcher.Watch(watching, prefix, etcd.WithPrefix(), etcd.WithPrevKV())
		go func() {
			for range events {
			}
		}()
	}
	t.eachInBursts(20_000, 1000, func(ctx context.Context, i int) error {
		k := key(i * 7919 % t.keys)
		old, err := t.client.Get(ctx, k)
		if err != nil {
			return err
		}
		if len(old.Kvs) == 0 {
			return fmt.Errorf("%s is missing", k)
		}
		unchanged := etcd.Compare(etcd.ModRevision(k), "=", old.Kvs[0].ModRevision)
		_, err = t.client.Txn(ctx).If(unchanged).Then(etcd.OpPut(k, value(i+1))).Else(etcd.OpGet(k)).Commit()
		return err
	})
	return ""
}

func servicePut(client *etcd.Client) func(context.Context, int) error {
	return func(ctx context.Context, i int) error {
		_, err := client.Put(ctx, fmt.Sprint("/services/5/", i%100), "10.0.0.1:80")
		return err
	}
}

// watches writes while 10,000 other prefixes are watched.
func watches(t *trial) string {
	member, _ := t.leader()
	watcher := t.connect(member)
	defer watcher.Close()
	for i := range 10_000 {
		watcher.Watch(context.Background(), fmt.Sprintf("/services/%05d/", i), etcd.WithPrefix())
	}
	t.began = time.Now()
	t.eachInBursts(20_000, 2000, servicePut(t.client))
	return ""
}

func backup(t *trial) string {
	var size int64
	t.try(func(ctx context.Context) error {
		backup, err := t.client.SnapshotWithVersion(ctx)
		if err != nil {
			return err
		}
		defer backup.Snapshot.Close()
		size, err = io.Copy(io.Discard, backup.Snapshot)
		return err
	})
	return fmt.Sprint(size>>20, " MB")
}

// restart kills a follower. The time is from its start to its first linearizable read.
func restart(t *trial) string {
	member, _ := t.leader()
	follower := (member + 1) % members
	t.Members[follower].Kill()
	t.began = time.Now()
	t.revive(follower)
	return ""
}

// failover kills the leader while clients write through the two followers.
func failover(t *trial) string {
	member, _ := t.leader()
	client := t.connect((member+1)%members, (member+2)%members)
	defer client.Close()
	var killer sync.WaitGroup
	killer.Go(func() {
		time.Sleep(300 * time.Millisecond)
		t.Members[member].Kill()
	})
	note := t.each(20_000, servicePut(client))
	killer.Wait()
	spent := time.Since(t.began)
	t.revive(member)
	t.began = time.Now().Add(-spent)
	return note
}

func deleteAll(t *trial) string {
	t.isFilled = false
	var deleted int64
	t.try(func(ctx context.Context) error {
		response, err := t.client.Delete(ctx, prefix, etcd.WithPrefix())
		if err == nil {
			deleted = response.Deleted
		}
		return err
	})
	return fmt.Sprint(deleted, " keys")
}
